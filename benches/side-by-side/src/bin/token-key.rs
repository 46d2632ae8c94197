//! Makes a new P-256 key for an issuer of tokens, and prints it as one line of JSON.
//!
//! | field | content | for |
//! |---|---|---|
//! | `private` | PKCS #8 in base64url | `--signing-key` of the load generator |
//! | `point` | the public key, as an uncompressed point in base64url | `benches/signed_rooms.rs` |
//! | `pem` | the public key in PEM | Centrifugo |

use base64::{
    Engine,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use ring::{
    error::Unspecified,
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair},
};
use serde_json::json;

/// What precedes the point in the DER of a P-256 key's `SubjectPublicKeyInfo` (RFC 5480).
const KEY_INFO: &[u8] = b"\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\
                          \x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00";

fn main() -> Result<(), Unspecified> {
    let random = SystemRandom::new();
    let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
    let private = EcdsaKeyPair::generate_pkcs8(algorithm, &random)?;
    let pair = EcdsaKeyPair::from_pkcs8(algorithm, private.as_ref(), &random)?;
    let point = pair.public_key().as_ref();
    let info = BASE64_STANDARD.encode([KEY_INFO, point].concat());
    let (first, second) = info.split_at(64);
    let key = json!({
        "private": BASE64_URL_SAFE_NO_PAD.encode(private),
        "point": BASE64_URL_SAFE_NO_PAD.encode(point),
        "pem": format!("-----BEGIN PUBLIC KEY-----\n{first}\n{second}\n-----END PUBLIC KEY-----\n"),
    });
    println!("{key}");
    Ok(())
}
