//! Amounts as people write them: sizes, cores and durations.
//!
//! The command line, manifests, the daemon's settings and runtime definitions all call these
//! functions, so that `512M` means the same wherever it stands.

use core::fmt;

/// Maximum duration in milliseconds: a hundred years. The limit prevents overflows when clock times
/// are added.
const DURATION_MS_MAX: u128 = 100 * 365 * 86_400 * 1_000;
/// Maximum number of digits.
const DIGITS_MAX: usize = 20;
/// Maximum power of ten in a number such as `512e6`.
const EXPONENT_MAX: u32 = 18;

/// Error for a text that is not an amount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvalidAmount {
    /// The text is not a size.
    Size,
    /// The text is not a number of cores.
    Cores,
    /// The text is not a number of thousandths of a core.
    Thousandths,
    /// The text is not a duration.
    Duration,
    /// The text is not a number of tokens.
    Tokens,
    /// The amount is larger than any useful amount.
    TooLarge,
}

impl fmt::Display for InvalidAmount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Size => "write a number of bytes, or a number with K, M, G or T, like 512M",
            Self::Cores => {
                "write a number of cores with up to three decimals, like 0.5, or thousandths of a \
                 core, like 500m"
            }
            Self::Thousandths => {
                "write a whole number of thousandths of a core, like 500, or with m, like 500m; a \
                 number with decimals, like 0.5, counts cores"
            }
            Self::Duration => {
                "write a number with ms, s, m, h, d or w, like 90s, or several, like 1m30s"
            }
            Self::Tokens => "write a number of tokens, like 500000, 500k or 5M",
            Self::TooLarge => "the amount is too large",
        })
    }
}

impl core::error::Error for InvalidAmount {}

/// A number with decimals, exactly as written: `1.50` is 150 hundredths.
#[derive(Clone, Copy)]
struct Decimal {
    digits: u128,
    /// Number of digits after the decimal point.
    decimals: u32,
}

impl Decimal {
    /// Reads a number at the start of a text, and returns what follows the number.
    fn parse(text: &str) -> Option<(Self, &str)> {
        let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
        let (number, rest) = text.split_at(end);
        let (whole, part) = number.split_once('.').unwrap_or((number, ""));
        let length = whole.len() + part.len();
        if length == 0 || length > DIGITS_MAX || part.contains('.') {
            return None;
        }
        let digits = whole.bytes().chain(part.bytes());
        let digits = digits.fold(0, |sum: u128, digit| sum * 10 + u128::from(digit - b'0'));
        let decimals = u32::try_from(part.len()).ok()?;
        Some((Self { digits, decimals }, rest))
    }

    /// Multiplies the number by `factor` and rounds down. Also returns whether the exact product is
    /// a whole number.
    fn times(self, factor: u128) -> Option<(u128, bool)> {
        let product = self.digits.checked_mul(factor)?;
        let divisor = 10_u128.checked_pow(self.decimals)?;
        Some((product / divisor, product % divisor == 0))
    }
}

/// Reads whole numbers such as `0x1F`, `0o17` and `0b11`, which YAML and TOML allow.
fn with_radix(text: &str) -> Option<u64> {
    let (prefix, digits) = text.split_at_checked(2)?;
    let radix = match prefix {
        "0x" => 16,
        "0o" => 8,
        "0b" => 2,
        _ => return None,
    };
    let unsigned = digits.starts_with(|c: char| c.is_ascii_alphanumeric());
    unsigned.then(|| u64::from_str_radix(digits, radix).ok()).flatten()
}

/// Reads the power of ten from a text such as `e6`.
fn exponent(text: &str) -> Option<u32> {
    let digits = text.strip_prefix(['e', 'E'])?;
    let digits = digits.strip_prefix('+').unwrap_or(digits);
    let plain = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    plain.then(|| digits.parse().ok()).flatten().filter(|power| *power <= EXPONENT_MAX)
}

/// Reads a size in bytes: `1048576`, `512K`, `64M`, `1.5G` or `2T`.
///
/// Each letter stands for 1024 times the previous one. Lower-case letters mean the same, and so do
/// letters followed by `i`, `B` or `iB`.
///
/// # Errors
/// When the text is not a size, or the size does not fit into 64 bits.
pub fn size(text: &str) -> Result<u64, InvalidAmount> {
    let text = text.trim();
    if let Some(bytes) = with_radix(text) {
        return Ok(bytes);
    }
    let text = text.strip_prefix('+').unwrap_or(text);
    let (number, unit) = Decimal::parse(text).ok_or(InvalidAmount::Size)?;
    let unit = unit.trim_start();
    // Fractions of a byte are rounded down only after a letter, as in `0.3G`.
    let (factor, exact) = match (exponent(unit), unit.as_bytes()) {
        (Some(power), _) => (10_u128.pow(power), true),
        (None, [] | [b'b' | b'B']) => (1, true),
        (None, [letter, rest @ ..]) => {
            let shift = match letter.to_ascii_uppercase() {
                b'K' => 10,
                b'M' => 20,
                b'G' => 30,
                b'T' => 40,
                b'P' => 50,
                _ => return Err(InvalidAmount::Size),
            };
            if !matches!(rest, [] | [b'i' | b'I'] | [b'b' | b'B'] | [b'i' | b'I', b'b' | b'B']) {
                return Err(InvalidAmount::Size);
            }
            (1 << shift, false)
        }
    };
    let (bytes, whole) = number.times(factor).ok_or(InvalidAmount::TooLarge)?;
    if exact && !whole {
        return Err(InvalidAmount::Size);
    }
    u64::try_from(bytes).map_err(|_| InvalidAmount::TooLarge)
}

/// Reads thousandths of a core from a number of cores, like `0.5`, `.5` or `2`, or from `500m`.
///
/// # Errors
/// When the text is neither of them, or is not a whole number of thousandths.
pub fn cores(text: &str) -> Result<u32, InvalidAmount> {
    let text = text.trim();
    let (number, unit) = Decimal::parse(text).ok_or(InvalidAmount::Cores)?;
    let factor = match unit {
        "" => 1_000,
        "m" => 1,
        _ => return Err(InvalidAmount::Cores),
    };
    match number.times(factor).ok_or(InvalidAmount::TooLarge)? {
        (millis, true) => u32::try_from(millis).map_err(|_| InvalidAmount::TooLarge),
        (_, false) => Err(InvalidAmount::Cores),
    }
}

/// Reads thousandths of a core where a plain number counts those: `500`, `500m`, or `0.5` cores.
///
/// `2.0` is refused, because the user could mean two cores or two thousandths.
///
/// # Errors
/// When the text has none of these forms.
pub fn thousandths(text: &str) -> Result<u32, InvalidAmount> {
    let text = text.trim();
    if let Some(millis) = with_radix(text) {
        return u32::try_from(millis).map_err(|_| InvalidAmount::TooLarge);
    }
    let text = text.strip_prefix('+').unwrap_or(text);
    let (number, unit) = Decimal::parse(text).ok_or(InvalidAmount::Thousandths)?;
    let (millis, whole) = number.times(1).ok_or(InvalidAmount::TooLarge)?;
    match unit {
        "" if !whole => cores(text).map_err(|_| InvalidAmount::Thousandths),
        "" | "m" if whole && (number.decimals == 0 || millis == 0) => {
            u32::try_from(millis).map_err(|_| InvalidAmount::TooLarge)
        }
        _ => Err(InvalidAmount::Thousandths),
    }
}

/// Returns the length of a unit of time in milliseconds.
fn unit_ms(unit: &str) -> Option<u128> {
    Some(match unit {
        "ms" => 1,
        "s" | "sec" | "secs" | "second" | "seconds" => 1_000,
        "m" | "min" | "mins" | "minute" | "minutes" => 60_000,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3_600_000,
        "d" | "day" | "days" => 86_400_000,
        "w" | "week" | "weeks" => 7 * 86_400_000,
        _ => return None,
    })
}

/// Reads a duration in milliseconds: `90s`, `1m30s`, `5min`, `500ms` or `1w`. A number without a
/// unit counts `plain_ms` milliseconds.
///
/// # Errors
/// When the text is not a duration, or the duration exceeds a hundred years.
pub fn duration_ms(text: &str, plain_ms: u64) -> Result<u64, InvalidAmount> {
    let text = text.trim();
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    let (mut sum, mut parts) = (0_u128, 0);
    while parts == 0 || !rest.is_empty() {
        let (number, behind) = Decimal::parse(rest).ok_or(InvalidAmount::Duration)?;
        let behind = behind.trim_start();
        let end = behind.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(behind.len());
        let (unit, next) = behind.split_at(end);
        let factor = match unit {
            "" if parts == 0 && next.is_empty() => u128::from(plain_ms),
            _ => unit_ms(unit).ok_or(InvalidAmount::Duration)?,
        };
        let (ms, whole) = number.times(factor).ok_or(InvalidAmount::TooLarge)?;
        if !whole {
            return Err(InvalidAmount::Duration);
        }
        sum = sum.checked_add(ms).ok_or(InvalidAmount::TooLarge)?;
        (rest, parts) = (next.trim_start(), parts + 1);
    }
    if sum > DURATION_MS_MAX {
        return Err(InvalidAmount::TooLarge);
    }
    u64::try_from(sum).map_err(|_| InvalidAmount::TooLarge)
}

/// Reads a duration in seconds, in the same forms as [`duration_ms`]. A number without a unit
/// counts seconds. Fractions of a second are rounded up, so that a wait is never shorter than
/// requested.
///
/// # Errors
/// As [`duration_ms`].
pub fn duration_s(text: &str) -> Result<u64, InvalidAmount> {
    duration_ms(text, 1_000).map(|ms| ms.div_ceil(1_000))
}

/// Reads a number of tokens: `500000`, `500_000`, `5e5`, `500k`, `1.5M` or `2B`.
///
/// Each letter stands for 1000 times the previous one.
///
/// # Errors
/// When the text is no whole number of tokens.
pub fn tokens(text: &str) -> Result<u64, InvalidAmount> {
    let text = text.trim().replace('_', "");
    let (number, unit) = Decimal::parse(&text).ok_or(InvalidAmount::Tokens)?;
    let power = match unit.trim_start() {
        "" => 0,
        "k" | "K" => 3,
        "m" | "M" => 6,
        "b" | "B" | "g" | "G" => 9,
        unit => exponent(unit).ok_or(InvalidAmount::Tokens)?,
    };
    // In many countries `5.000` means five thousand.
    let is_ambiguous = power == 0 && number.decimals == 3;
    match number.times(10_u128.pow(power)).ok_or(InvalidAmount::TooLarge)? {
        (tokens, true) if !is_ambiguous => {
            u64::try_from(tokens).map_err(|_| InvalidAmount::TooLarge)
        }
        _ => Err(InvalidAmount::Tokens),
    }
}

/// Returns about how many bytes there are, like `4.2M`.
pub fn rounded_size(bytes: u64) -> alloc::string::String {
    let units = [(1_u64 << 30, 'G'), (1 << 20, 'M'), (1 << 10, 'K')];
    match units.iter().find(|(size, _)| bytes >= *size) {
        Some((size, unit)) => alloc::format!("{}.{}{unit}", bytes / size, bytes % size * 10 / size),
        None => alloc::format!("{bytes}B"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_count_in_thousands() {
        for text in ["1500000", "1_500_000", "1.5M", "1500k", " 1.5 m", "1.5e6", "1500000.0"] {
            assert_eq!(tokens(text), Ok(1_500_000), "{text}");
        }
        for text in ["", "-1", "1.5", "5.000", "5,000", "5 tokens"] {
            assert_eq!(tokens(text), Err(InvalidAmount::Tokens), "{text}");
        }
    }

    #[test]
    fn sizes() {
        let mebi = 1 << 20;
        for (text, bytes) in [
            ("0", 0),
            ("536870912", 512 * mebi),
            ("5.0", 5),
            ("512e6", 512_000_000),
            ("5.12E+2", 512),
            ("0x10", 16),
            ("512k", 512 << 10),
            ("512M", 512 * mebi),
            ("512m", 512 * mebi),
            ("512MB", 512 * mebi),
            ("512Mi", 512 * mebi),
            ("512 MiB", 512 * mebi),
            ("1Gi", 1 << 30),
            ("0.5G", 512 * mebi),
            (".5G", 512 * mebi),
            ("1T", 1 << 40),
            ("7B", 7),
        ] {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
        for text in [
            "", "M", "-1", "0.5", "1.23e1", "1,5G", "1X", "1Mx", "1GG", "1.2.3", "1e", "0x",
            "0x+1", "é", "1é",
        ] {
            assert_eq!(size(text), Err(InvalidAmount::Size), "{text}");
        }
        assert_eq!(size("99999999999999999999"), Err(InvalidAmount::TooLarge));
        assert_eq!(size("20000P"), Err(InvalidAmount::TooLarge));
    }

    #[test]
    fn cores_and_their_thousandths() {
        for (text, millis) in
            [("2", 2_000), ("0.25", 250), (".5", 500), ("500m", 500), ("1.0", 1_000)]
        {
            assert_eq!(cores(text), Ok(millis), "{text}");
        }
        for text in ["", ".", "-1", "0.0001", "0.5m", "1G", "half"] {
            assert_eq!(cores(text), Err(InvalidAmount::Cores), "{text}");
        }
        assert_eq!(cores("9999999"), Err(InvalidAmount::TooLarge));

        for (text, millis) in
            [("500", 500), ("500m", 500), ("0.5", 500), ("1.5", 1_500), ("0.0", 0)]
        {
            assert_eq!(thousandths(text), Ok(millis), "{text}");
        }
        for text in ["2.0", "1.0m", "0.0001", "", "1 core"] {
            assert_eq!(thousandths(text), Err(InvalidAmount::Thousandths), "{text}");
        }
    }

    #[test]
    fn durations() {
        for (text, seconds) in [
            ("90", 90),
            ("90s", 90),
            ("5m", 300),
            ("5min", 300),
            ("1m30s", 90),
            ("1h 30m", 5_400),
            ("1.5h", 5_400),
            ("2 hours", 7_200),
            ("7d", 604_800),
            ("1w", 604_800),
            ("36500d", 3_153_600_000),
            ("500ms", 1),
            ("0", 0),
        ] {
            assert_eq!(duration_s(text), Ok(seconds), "{text}");
        }
        assert_eq!(duration_ms("500", 1), Ok(500));
        assert_eq!(duration_ms("1.5s", 1), Ok(1_500));
        for text in ["", "m", "5x", "5M", "1m30", "30 1m", "-5s", "s5", "1:30"] {
            assert_eq!(duration_s(text), Err(InvalidAmount::Duration), "{text}");
        }
        for text in ["36501d", "18446744073709551615"] {
            assert_eq!(duration_s(text), Err(InvalidAmount::TooLarge), "{text}");
        }
    }
}
