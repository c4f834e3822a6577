//! Replaces libc's `getrandom` in the program that links this crate, so that one seed decides all of its randomness: `rand`, hash map order,
//! `tokio::select!` and openraft's election timeouts.
//!
//! `mad-turmoil` does the same, but also stops the clock of every thread outside tokio, which hangs the Raft log's writer thread.

#![deny(clippy::undocumented_unsafe_blocks, unsafe_op_in_unsafe_fn)]

use std::io::Read;
use std::sync::{Mutex, PoisonError};

use rand::rngs::StdRng;
use rand::{RngCore, SeedableRng};

static GENERATOR: Mutex<Option<StdRng>> = Mutex::new(None);

/// Makes `getrandom` deterministic from now on. Generators that a thread has already seeded are not affected.
pub fn seed(seed: u64) {
    *GENERATOR.lock().unwrap_or_else(PoisonError::into_inner) = Some(StdRng::seed_from_u64(seed));
}

/// # Safety
/// `buffer` must be valid for writes of `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: u32) -> isize {
    if length == 0 {
        return 0;
    }
    // SAFETY: the caller provides `length` writable bytes, and they are initialised before the slice is made.
    let bytes = unsafe {
        buffer.write_bytes(0, length);
        std::slice::from_raw_parts_mut(buffer, length)
    };
    match &mut *GENERATOR.lock().unwrap_or_else(PoisonError::into_inner) {
        Some(generator) => generator.fill_bytes(bytes),
        None if std::fs::File::open("/dev/urandom").and_then(|mut file| file.read_exact(bytes)).is_ok() => {}
        None => return -1,
    }
    length.cast_signed()
}
