//! The generations of atmosphere.js, which differ in what they expect.

/// The generation of a client, read from `X-Atmosphere-Framework`.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) enum ClientVersion {
    /// The version is missing or unreadable.
    #[default]
    Unknown,
    /// Not supported: before 2.2.1, the handshake had another format.
    Ancient,
    /// Up to 4.x. The client reads one handshake in its life, and takes a second one for a message.
    Legacy,
    /// From 5.0 on. The client waits for a handshake each time it reconnects.
    Modern,
}

impl ClientVersion {
    /// The first version whose handshake has today's format.
    const OLDEST: [u32; 3] = [2, 2, 1];
    const MODERN: u32 = 5;
    /// A suffix that only the old code base appends to its version, though not always.
    const LEGACY_MARK: &str = "-javascript";

    /// Classifies an Atmosphere client by its version, such as `3.1.3-javascript` or `5.0.7`. It is ancient below
    /// `OLDEST`, modern from the major version `MODERN` on unless the text contains `LEGACY_MARK`, and otherwise
    /// legacy.
    pub(crate) fn read(text: &str) -> Self {
        let numbers = text.split('-').next().unwrap_or(text);
        let mut version = [0; 3];
        for (place, number) in version.iter_mut().zip(numbers.split('.')) {
            match number.parse() {
                Ok(number) => *place = number,
                Err(_) => return Self::Unknown,
            }
        }
        match version {
            ancient if ancient < Self::OLDEST => Self::Ancient,
            [major, ..] if major >= Self::MODERN && !text.contains(Self::LEGACY_MARK) => {
                Self::Modern
            }
            _ => Self::Legacy,
        }
    }
}
