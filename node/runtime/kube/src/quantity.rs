//! Parses Kubernetes' quantities, such as `250m` and `1.5Gi`.

/// A quantity in thousandths, rounded up.
pub(crate) fn thousandths(text: &str) -> Option<u64> {
    let (number, suffix) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let power =
        |prefixes: &str, prefix: &str| u32::try_from(prefixes.find(prefix).filter(|_| prefix.len() == 1)? + 1).ok();
    let (binary, decimal): (u32, i32) = match (suffix, suffix.strip_suffix('i')) {
        ("", _) => (0, 0),
        ("m", _) => (0, -3),
        (_, Some(prefix)) => (power("KMGTPE", prefix)?, 0),
        _ => match power("kMGTPE", suffix) {
            Some(power) => (0, 3 * power.cast_signed()),
            None => (0, suffix.strip_prefix(['e', 'E'])?.parse().ok()?),
        },
    };
    let exponent = decimal.checked_add(3)?.checked_sub(fraction.len().try_into().ok()?)?;
    let (scaled, factor) = (digits.checked_mul(1 << (10 * binary))?, 10_u128.checked_pow(exponent.unsigned_abs())?);
    if exponent < 0 { scaled.div_ceil(factor) } else { scaled.checked_mul(factor)? }.try_into().ok()
}

/// A quantity in whole units, rounded up.
pub(crate) fn units(text: &str) -> Option<u64> {
    thousandths(text).map(|value| value.div_ceil(1000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_notation_is_read() {
        for (text, value) in [("250m", 250), ("2", 2000), ("0.5", 500), (".1", 100), ("0.0001", 1), ("1e-2", 10)] {
            assert_eq!(thousandths(text), Some(value), "{text}");
        }
        for (text, value) in [("64Mi", 64 << 20), ("1.5Gi", 3 << 29), ("129M", 129_000_000), ("129e6", 129_000_000)] {
            assert_eq!(units(text), Some(value), "{text}");
        }
        for text in ["", "m", "-1", "1K", "1MB", "1i", "1.2.3", "9Ei", "1e999"] {
            assert_eq!(units(text), None, "{text}");
        }
    }
}
