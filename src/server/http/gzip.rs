//! Compresses the bodies of responses.

use std::io::{self, Write};

use flate2::{Compression, write::GzEncoder};
use http::{HeaderMap, header};
use tokio::task::yield_now;

/// A smaller body is not worth the time.
pub(in crate::server) const MIN_BYTES: usize = 16 << 10;

/// How much is compressed before other tasks get a turn.
const SLICE_BYTES: usize = 64 << 10;

/// Returns whether a request names gzip as an encoding that it accepts.
pub(in crate::server) fn is_accepted(headers: &HeaderMap) -> bool {
    let values =
        headers.get_all(header::ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|encoding| {
        let (name, weight) = encoding.split_once(';').unwrap_or((encoding, "q=1"));
        let weight = weight.to_ascii_lowercase();
        let is_refused = weight.trim().strip_prefix("q=").is_some_and(|q| q.parse() == Ok(0.0_f32));
        name.trim().eq_ignore_ascii_case("gzip") && !is_refused
    })
}

/// Compresses a body at the fastest level, because its clients wait for that.
pub(in crate::server) async fn compress(body: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    for slice in body.chunks(SLICE_BYTES) {
        encoder.write_all(slice)?;
        yield_now().await;
    }
    let mut compressed = encoder.finish()?;
    compressed.shrink_to_fit();
    Ok(compressed)
}
