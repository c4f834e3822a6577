//! Runs the fuzz target in `FUZZ_TARGET`; `proto/fuzz/run` builds and starts it.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| causeway_proto::testing::fuzz::chosen(causeway_node::app::fuzz::TARGETS)(data));
