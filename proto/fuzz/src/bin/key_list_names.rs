#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| causeway_proto::testing::fuzz::key_list_names(data));
