//! The text of an id that consists of two numbers. Each push needs several, and `format!` costs ten times as much.

/// The two hexadecimal digits of each byte.
static PAIRS: [[u8; 2]; 256] = {
    let digits = b"0123456789abcdef";
    let mut pairs = [[0; 2]; 256];
    let mut byte = 0;
    while byte < pairs.len() {
        pairs[byte] = [digits[byte >> 4], digits[byte & 15]];
        byte += 1;
    }
    pairs
};

const PREFIX: usize = 4;

/// Returns a number as sixteen hexadecimal digits.
#[inline]
pub(super) fn hexadecimal(number: u64) -> [u8; 16] {
    let mut digits = [0; 16];
    for (pair, byte) in digits.as_chunks_mut().0.iter_mut().zip(number.to_be_bytes()) {
        *pair = PAIRS[usize::from(byte)];
    }
    digits
}

/// Sixteen hexadecimal digits, a separator, and a decimal number. A prefix of four bytes may precede them.
pub(crate) struct Digits {
    bytes: [u8; PREFIX + 16 + 1 + 20],
    start: usize,
    end: usize,
}

impl Digits {
    /// Formats `first` as 16 hexadecimal digits, followed by `separator` and by `decimal` in decimal
    /// digits.
    #[inline]
    pub(super) fn new(first: u64, separator: u8, mut decimal: u64) -> Self {
        let mut bytes = [separator; _];
        bytes[PREFIX..][..16].copy_from_slice(&hexadecimal(first));
        let end = PREFIX + 18 + decimal.checked_ilog10().unwrap_or(0) as usize;
        for byte in bytes[PREFIX + 17..end].iter_mut().rev() {
            *byte = b'0' + (decimal % 10) as u8;
            decimal /= 10;
        }
        Self { bytes, start: PREFIX, end }
    }

    pub(super) fn after(mut self, prefix: [u8; PREFIX]) -> Self {
        self.bytes[..PREFIX].copy_from_slice(&prefix);
        Self { start: 0, ..self }
    }

    pub(super) fn as_str(&self) -> &str {
        str::from_utf8(self.as_ref()).expect("digits are ASCII")
    }

    /// Parses 16 lower-case hexadecimal digits, `separator`, and a decimal number without leading zeros. Returns the
    /// two numbers, or `None` for any other text.
    pub(super) fn parse(text: &str, separator: u8) -> Option<(u64, u64)> {
        let (digits, rest) = text.as_bytes().split_first_chunk::<16>()?;
        if rest.first() != Some(&separator) || !matches!(rest[1..], [b'0'] | [b'1'..=b'9', ..]) {
            return None;
        }
        let mut hexadecimal = 0;
        for digit in digits {
            let value = match digit {
                b'0'..=b'9' => digit - b'0',
                b'a'..=b'f' => digit - b'a' + 10,
                _ => return None,
            };
            hexadecimal = hexadecimal << 4 | u64::from(value);
        }
        Some((hexadecimal, text[17..].parse().ok()?))
    }
}

impl AsRef<[u8]> for Digits {
    fn as_ref(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digits_are_those_of_format() {
        for number in [0, 9, 10, 99, 100, 0xabc_def0, u64::MAX] {
            assert_eq!(
                Digits::new(number, b'-', number).as_str(),
                format!("{number:016x}-{number}")
            );
        }
    }

    #[test]
    fn only_the_text_that_is_written_is_read() {
        for number in [0, 9, 10, 0xabc_def0, u64::MAX] {
            let text = Digits::new(number, b'.', number);
            assert_eq!(Digits::parse(text.as_str(), b'.'), Some((number, number)));
        }
        for end in ["", ".", "-1", ".+1", ".01", ".1 ", ".1.1", ".\u{e9}", ".18446744073709551616"]
        {
            assert_eq!(Digits::parse(&format!("00000000000000ab{end}"), b'.'), None, "{end}");
        }
        for text in ["00000000000000AB.1", "+0000000000000ab.1", "000000000000000\u{e9}.1"] {
            assert_eq!(Digits::parse(text, b'.'), None, "{text}");
        }
    }
}
