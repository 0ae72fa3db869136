//! Integers of up to 128 bits, signed or not, and their digits.

use std::fmt;

use super::error::ValueError;
use crate::types::Integer;

/// An integer from -2^127 to 2^128 - 1. Zero is not negative.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BigInteger {
    negative: bool,
    magnitude: u128,
}

impl BigInteger {
    /// Parses an integer in canonical form: no plus sign and no leading zero.
    pub(super) fn from_digits(text: &str) -> Option<Self> {
        let digits = text.strip_prefix('-').unwrap_or(text);
        let is_canonical = text == "0" || digits.starts_with(|first: char| matches!(first, '1'..='9'));
        is_canonical.then_some(Self { negative: digits.len() < text.len(), magnitude: digits.parse().ok()? })
    }

    /// Reads a valid JSON value that is a whole number, such as `7`, `7.0` or `1e18`. Nothing is rounded.
    pub(super) fn from_json(json: &str) -> Option<Self> {
        if let Some(integer) = Self::from_digits(json) {
            return Some(integer);
        }
        let unsigned = json.strip_prefix('-').unwrap_or(json);
        if !unsigned.starts_with(|first: char| first.is_ascii_digit()) {
            return None;
        }
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (integral, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let digits = [integral, fraction].concat();
        let significant = digits.trim_end_matches('0');
        if significant.is_empty() {
            return Some(Self::from(0_u64));
        }
        let shift = i64::try_from(integral.len()).ok()? - i64::try_from(significant.len()).ok()?;
        let zeros = u32::try_from(exponent.parse::<i64>().ok()?.checked_add(shift)?).ok()?;
        let magnitude = significant.parse::<u128>().ok()?.checked_mul(10_u128.checked_pow(zeros)?)?;
        Some(Self { negative: unsigned.len() < json.len(), magnitude })
    }

    /// Converts a whole float by its shortest decimal form, as if it had been written in JSON.
    pub(super) fn from_float(number: f64) -> Option<Self> {
        Self::from_safe_float(number).or_else(|| Self::from_json(&format!("{number:e}")))
    }

    /// Converts a whole float by its exact value.
    #[expect(clippy::cast_possible_truncation, reason = "the value is whole and fits")]
    pub(super) fn from_exact_float(number: f64) -> Option<Self> {
        let fits = number.fract() == 0.0 && number.abs() < u128::MAX as f64;
        fits.then(|| Self { negative: number < 0.0, magnitude: number.abs() as u128 })
    }

    /// Converts a whole float that no other integer rounds to.
    pub(super) fn from_safe_float(number: f64) -> Option<Self> {
        Self::from_exact_float(number).filter(|integer| integer.is_within(Integer::SAFE))
    }

    /// The nearest float.
    pub(super) fn to_float(self) -> f64 {
        if self.negative { -(self.magnitude as f64) } else { self.magnitude as f64 }
    }

    /// The value in two's complement.
    pub(super) const fn to_be_bytes(self) -> [u8; 16] {
        if self.negative { self.magnitude.wrapping_neg() } else { self.magnitude }.to_be_bytes()
    }

    pub(super) const fn is_negative(self) -> bool {
        self.negative
    }

    /// The absolute value.
    pub(super) const fn magnitude(self) -> u128 {
        self.magnitude
    }

    pub(super) fn is_within(self, range: Integer) -> bool {
        if self.negative {
            range.min < 0 && self.magnitude <= range.min.unsigned_abs()
        } else {
            self.magnitude <= range.max && (range.min <= 0 || self.magnitude >= range.min.unsigned_abs())
        }
    }

    /// The lowest 64 bits in two's complement, as encoded in a varint.
    #[expect(clippy::cast_possible_truncation, reason = "the lowest bits are wanted")]
    pub fn low_bits(self) -> u64 {
        if self.negative { (self.magnitude as u64).wrapping_neg() } else { self.magnitude as u64 }
    }
}

/// The error for a value that is not an integer within the range.
pub(super) fn out_of_range(range: Integer, found: impl fmt::Display) -> ValueError {
    ValueError::new(format!("expected an integer from {} to {}, found {found}", range.min, range.max))
}

// === impl BigInteger ===

impl From<u64> for BigInteger {
    fn from(value: u64) -> Self {
        Self { negative: false, magnitude: value.into() }
    }
}

impl From<i64> for BigInteger {
    fn from(value: i64) -> Self {
        Self { negative: value < 0, magnitude: value.unsigned_abs().into() }
    }
}

impl From<u128> for BigInteger {
    fn from(value: u128) -> Self {
        Self { negative: false, magnitude: value }
    }
}

impl From<i128> for BigInteger {
    fn from(value: i128) -> Self {
        Self { negative: value < 0, magnitude: value.unsigned_abs() }
    }
}

impl fmt::Display for BigInteger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.negative {
            f.write_str("-")?;
        }
        match u64::try_from(self.magnitude) {
            Ok(short) => short.fmt(f),
            Err(_) => self.magnitude.fmt(f),
        }
    }
}
