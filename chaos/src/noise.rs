//! Content that cannot be compressed, and that a seed makes again.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

/// The bytes with a number, which differ from those with any other.
pub(crate) fn bytes(seed: u64, number: usize, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    StdRng::seed_from_u64(seed.rotate_left(32) ^ number as u64).fill_bytes(&mut bytes);
    bytes
}

/// The same as base64. `len` is a multiple of 4.
pub(crate) fn text(seed: u64, number: usize, len: usize) -> String {
    STANDARD.encode(bytes(seed, number, len / 4 * 3))
}
