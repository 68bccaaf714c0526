//! The cipher of databases' backups: the STREAM construction with XChaCha20-Poly1305.
//!
//! The library is generic, so it is compiled in the crate that calls it, and encrypts about 1 MB a second unless that crate is
//! optimised. These functions are not generic: a debug build optimises this crate instead of all of `scp-database`.

use aead_stream::{DecryptorBE32, EncryptorBE32};
use chacha20poly1305::{KeyInit, XChaCha20Poly1305, aead::Payload};

pub const NONCE_BYTES: usize = 19;

/// Encrypts the pieces of one file in order. Each is bound to the file's `name`. A file has at most 2³² pieces.
pub struct Encryptor(EncryptorBE32<XChaCha20Poly1305>);

impl Encryptor {
    pub fn new(key: &[u8; 32], nonce: &[u8; NONCE_BYTES]) -> Self {
        Self(EncryptorBE32::from_aead(XChaCha20Poly1305::new(key.into()), nonce.into()))
    }

    pub fn encrypt_next(&mut self, name: &str, piece: &[u8]) -> Option<Vec<u8>> {
        self.0.encrypt_next(Payload { msg: piece, aad: name.as_bytes() }).ok()
    }

    pub fn encrypt_last(self, name: &str, piece: &[u8]) -> Option<Vec<u8>> {
        self.0.encrypt_last(Payload { msg: piece, aad: name.as_bytes() }).ok()
    }
}

/// Decrypts the pieces of one file in order. A piece that is damaged, misplaced or of another file or key gives `None`.
pub struct Decryptor(DecryptorBE32<XChaCha20Poly1305>);

impl Decryptor {
    pub fn new(key: &[u8; 32], nonce: &[u8; NONCE_BYTES]) -> Self {
        Self(DecryptorBE32::from_aead(XChaCha20Poly1305::new(key.into()), nonce.into()))
    }

    pub fn decrypt_next(&mut self, name: &str, piece: &[u8]) -> Option<Vec<u8>> {
        self.0.decrypt_next(Payload { msg: piece, aad: name.as_bytes() }).ok()
    }

    pub fn decrypt_last(self, name: &str, piece: &[u8]) -> Option<Vec<u8>> {
        self.0.decrypt_last(Payload { msg: piece, aad: name.as_bytes() }).ok()
    }
}
