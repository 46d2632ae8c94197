//! Reads the frames that carry bytes. Each call is one, because its envelope is not text.

use base64::{DecodeError, Engine as _};

use crate::{id::PushKey, message::Message};

#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
static BASE64: std::sync::LazyLock<base64::engine::Simd> =
    std::sync::LazyLock::new(|| base64::engine::Simd::standard(Default::default()));
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
use base64::engine::general_purpose::STANDARD as BASE64;

/// Reads a call exactly as our clients write it, without searching its base64 for the end. Returns `None` for any other
/// frame.
pub(super) fn read_call(frame: &str) -> Option<(PushKey, Message)> {
    let fields = frame.strip_prefix(r#"{"id":""#)?.strip_suffix(r#""}"#)?;
    let (key, rest) = fields.split_once('"')?;
    let binary = rest.strip_prefix(r#","binary":""#)?;
    // Neither such a key nor base64 can have a quote or an escape.
    let key = key.parse().ok().filter(|key| !matches!(key, PushKey::Named(_)))?;
    Some((key, decode(binary.as_bytes()).ok()?))
}

pub(super) fn decode(text: &[u8]) -> Result<Message, DecodeError> {
    BASE64.decode(text).map(Message::binary)
}

#[cfg(test)]
mod tests {
    use super::{super::FromClient, *};

    #[test]
    fn a_call_is_read_as_serde_reads_it() {
        for len in [0, 1, 2, 3, 100] {
            let key = PushKey::question(7, 1);
            let message = Message::binary((0..len).map(|byte| 255 - byte).collect::<Vec<u8>>());
            let push =
                FromClient::Push { key: key.clone(), message: message.clone(), was: Vec::new() };
            let frame = push.encode();
            assert_eq!(read_call(&frame), Some((key, message)));
            for at in 0..frame.len() {
                for added in ["\"", "\\", " ", "1", "\\u0041AAA", r#"","was":""#] {
                    let changed = [&frame[..at], added, &frame[at..]].concat();
                    assert_eq!(
                        FromClient::decode(&changed).ok(),
                        FromClient::decode_any(&changed).ok()
                    );
                }
            }
        }
    }
}
