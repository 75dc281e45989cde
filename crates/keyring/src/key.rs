//! A data key, and the form of what it seals: `e1 | key id u32 | nonce 12 | ciphertext | tag 16`.
//!
//! The plaintext is the value and one byte that says whether it is compressed. Nonces are random. GCM-SIV (RFC 8452)
//! sets no practical limit to their number, and survives one that repeats, as in two clones of a virtual machine.

use std::fmt;

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use zeroize::Zeroizing;

use crate::OpenError;

/// Length of a key in bytes.
pub const KEY_LEN: usize = 32;
/// The first byte of a sealed value. No record, JSON text or compressed file begins with it.
const MARK: u8 = 0xe1;
const ID_END: usize = 5;
const HEADER_LEN: usize = ID_END + NONCE_LEN;
const TAG_LEN: usize = 16;
const VERBATIM: u8 = 0;
const LZ4: u8 = 1;
/// Size in bytes from which compression is worth a try.
const COMPRESS_BYTES_MIN: usize = 512;

/// The number of a key within its ring.
pub type KeyId = u32;

/// Bytes that are overwritten when they are dropped.
pub type Secret = Zeroizing<Vec<u8>>;

/// The bytes of a new key.
///
/// # Panics
///
/// The operating system has no random numbers.
#[must_use]
pub fn new_secret() -> Zeroizing<[u8; KEY_LEN]> {
    let mut secret = Zeroizing::new([0; KEY_LEN]);
    // Not from the crate `random`, whose generator can be replaced by a predictable one.
    aws_lc_rs::rand::fill(secret.as_mut_slice()).expect("the system's random numbers are available");
    secret
}

/// The key that a value says it is sealed with; `None` if it is not sealed.
#[must_use]
pub fn key_id(value: &[u8]) -> Option<KeyId> {
    match *value {
        [MARK, a, b, c, d, ..] => Some(KeyId::from_be_bytes([a, b, c, d])),
        _ => None,
    }
}

/// A key that seals and opens values.
pub struct Key {
    id: KeyId,
    cipher: LessSafeKey,
}

impl Key {
    /// The key with these bytes. Its `id` is written into every value that it seals.
    #[must_use]
    pub fn new(id: KeyId, secret: &[u8; KEY_LEN]) -> Self {
        let key = UnboundKey::new(&AES_256_GCM_SIV, secret).expect("the key has the algorithm's length");
        Self { id, cipher: LessSafeKey::new(key) }
    }

    /// Its id.
    #[must_use]
    pub fn id(&self) -> KeyId {
        self.id
    }

    /// Seals a value, which then opens only with the same `context`. Large values are compressed first, because nothing
    /// can compress them afterwards.
    #[must_use]
    pub fn seal(&self, context: &[u8], value: &[u8]) -> Vec<u8> {
        let mut sealed = Vec::new();
        self.seal_into(context, value, &mut sealed);
        sealed
    }

    /// Like [`Key::seal`], in place of the contents of a buffer.
    pub fn seal_into(&self, context: &[u8], value: &[u8], out: &mut Vec<u8>) {
        if value.len() >= COMPRESS_BYTES_MIN {
            let compressed = lz4_flex::block::compress_prepend_size(value);
            if compressed.len() < value.len() {
                return self.encrypt(context, &compressed, LZ4, out);
            }
        }
        self.encrypt(context, value, VERBATIM, out);
    }

    /// Like [`Key::seal_into`], without compression.
    pub fn seal_verbatim_into(&self, context: &[u8], value: &[u8], out: &mut Vec<u8>) {
        self.encrypt(context, value, VERBATIM, out);
    }

    fn encrypt(&self, context: &[u8], body: &[u8], form: u8, out: &mut Vec<u8>) {
        let mut nonce = [0; NONCE_LEN];
        nonce.copy_from_slice(&rand::random::<u128>().to_le_bytes()[..NONCE_LEN]);
        out.clear();
        out.reserve(HEADER_LEN + body.len() + 1 + TAG_LEN);
        out.push(MARK);
        out.extend_from_slice(&self.id.to_be_bytes());
        out.extend_from_slice(&nonce);
        out.extend_from_slice(body);
        out.push(form);
        let (nonce, context) = (Nonce::assume_unique_for_key(nonce), Aad::from(context));
        let tag = self.cipher.seal_in_place_separate_tag(nonce, context, &mut out[HEADER_LEN..]);
        out.extend_from_slice(tag.expect("the value is below the algorithm's limit of 64 GiB").as_ref());
    }

    /// The value that this key has sealed with this context.
    ///
    /// # Errors
    ///
    /// The bytes are anything else.
    pub fn open(&self, context: &[u8], sealed: &[u8]) -> Result<Vec<u8>, OpenError> {
        let id = key_id(sealed).ok_or(OpenError::NotSealed)?;
        if id != self.id {
            return Err(OpenError::UnknownKey(id));
        }
        let forged = OpenError::Forged(id);
        let (nonce, body) = sealed[ID_END..].split_first_chunk::<NONCE_LEN>().ok_or(forged)?;
        let mut value = body.to_vec();
        let opened =
            self.cipher.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(context), &mut value);
        let len = opened.map_err(|_| forged)?.len();
        value.truncate(len);
        match value.pop() {
            Some(VERBATIM) => Ok(value),
            Some(LZ4) => lz4_flex::block::decompress_size_prepended(&value).map_err(|_| forged),
            _ => Err(forged),
        }
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key").field("id", &self.id).finish_non_exhaustive()
    }
}
