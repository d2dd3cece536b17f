//! Amounts of money, as whole numbers so that sums are exact.

use alloc::{format, string::String};
use core::{fmt, str::FromStr};

/// Number of decimal places of an amount.
const PLACES: usize = 9;
/// Billionths in one unit of the currency.
const UNIT: u64 = 1_000_000_000;
/// Largest amount that a text may state, in billionths.
const STATED_MAX: u64 = 10_000_000_000 * UNIT;

/// An amount in billionths of the currency in which the owner states prices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Money(pub u64);

/// A text is no amount of money.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidMoney;

impl fmt::Display for InvalidMoney {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "write an amount from 0 to 10000000000 like 12.50, with at most 9 decimal places and \
             without a currency or commas",
        )
    }
}

impl core::error::Error for InvalidMoney {}

impl FromStr for Money {
    type Err = InvalidMoney;

    fn from_str(text: &str) -> Result<Self, InvalidMoney> {
        let (whole, fraction): (&str, &str) =
            text.trim().split_once('.').unwrap_or((text.trim(), ""));
        let has_only_digits: bool =
            whole.bytes().chain(fraction.bytes()).all(|it| it.is_ascii_digit());
        if !has_only_digits || fraction.len() > PLACES || whole.len() + fraction.len() == 0 {
            return Err(InvalidMoney);
        }
        let amount: Option<u64> = format!("{whole}{fraction:0<PLACES$}").parse().ok();
        amount.filter(|it| *it <= STATED_MAX).map(Self).ok_or(InvalidMoney)
    }
}

/// Writes the exact amount, with at least two decimal places.
impl fmt::Display for Money {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fraction: String = format!("{:0PLACES$}", self.0 % UNIT);
        write!(f, "{}.{:0<2}", self.0 / UNIT, fraction.trim_end_matches('0'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_read_exactly_or_refused() {
        for (text, shown) in [("3", "3.00"), (" .5", "0.50"), ("0.000000001", "0.000000001")] {
            assert_eq!(text.parse::<Money>().unwrap().to_string(), shown);
        }
        for text in ["", ".", "-1", "+1", "1,5", "$1", "1e3", "0.0000000001", "10000000001"] {
            assert_eq!(text.parse::<Money>(), Err(InvalidMoney), "{text}");
        }
    }
}
