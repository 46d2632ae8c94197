//! The text of an id that consists of two numbers. Each push needs several, and `format!` costs ten times as much.

/// Sixteen hexadecimal digits, a separator, and a decimal number.
pub(super) struct Digits {
    bytes: [u8; 16 + 1 + 20],
    len: usize,
}

impl Digits {
    pub(super) fn new(hexadecimal: u64, separator: u8, mut decimal: u64) -> Self {
        let mut bytes = [separator; _];
        for (at, byte) in bytes[..16].iter_mut().rev().enumerate() {
            *byte = b"0123456789abcdef"[(hexadecimal >> (4 * at)) as usize & 15];
        }
        let len = 18 + decimal.checked_ilog10().unwrap_or(0) as usize;
        for byte in bytes[17..len].iter_mut().rev() {
            *byte = b'0' + (decimal % 10) as u8;
            decimal /= 10;
        }
        Self { bytes, len }
    }

    pub(super) fn as_str(&self) -> &str {
        str::from_utf8(&self.bytes[..self.len]).expect("digits are ASCII")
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
}
