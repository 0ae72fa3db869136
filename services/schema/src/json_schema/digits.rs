//! Builds a regular expression that matches the integers in a range. Wide integers are strings, to which JSON
//! Schema's `minimum` and `maximum` do not apply.

use crate::types::Integer;

/// Matches exactly the integers in the range, written without a plus sign or leading zeros.
pub(super) fn pattern(range: Integer) -> String {
    let mut options = Vec::new();
    if range.min <= 0 {
        options.push("0".to_owned());
    }
    if range.max > 0 {
        options.extend(positive(range.min.max(1).unsigned_abs(), range.max));
    }
    if range.min < 0 {
        options.push(format!("-(?:{})", positive(1, range.min.unsigned_abs()).join("|")));
    }
    format!("^(?:{})$", options.join("|"))
}

fn positive(min: u128, max: u128) -> Vec<String> {
    let (low, high, mut options) = (min.to_string(), max.to_string(), Vec::new());
    if low.len() == high.len() {
        add_fixed_length_range("", &low, &high, &mut options);
        return options;
    }
    add_fixed_length_range("", &low, &"9".repeat(low.len()), &mut options);
    if high.len() - low.len() > 1 {
        options.push(format!("[1-9][0-9]{{{},{}}}", low.len(), high.len() - 2));
    }
    add_fixed_length_range("", &format!("1{}", "0".repeat(high.len() - 1)), &high, &mut options);
    options
}

/// Adds alternatives that match `prefix` followed by digits from `low` to `high`, which have equal length.
fn add_fixed_length_range(prefix: &str, low: &str, high: &str, options: &mut Vec<String>) {
    let (Some(mut first), Some(mut last)) = (low.bytes().next(), high.bytes().next()) else {
        return options.push(prefix.to_owned());
    };
    let (low_rest, high_rest) = (&low[1..], &high[1..]);
    let with = |digit: u8| format!("{prefix}{}", char::from(digit));
    if first == last {
        return add_fixed_length_range(&with(first), low_rest, high_rest, options);
    }
    let (zeros, nines) = ("0".repeat(low_rest.len()), "9".repeat(low_rest.len()));
    if low_rest != zeros {
        add_fixed_length_range(&with(first), low_rest, &nines, options);
        first += 1;
    }
    if high_rest != nines {
        add_fixed_length_range(&with(last), &zeros, high_rest, options);
        last -= 1;
    }
    if first <= last {
        let rest = if zeros.is_empty() { String::new() } else { format!("[0-9]{{{}}}", zeros.len()) };
        options.push(format!("{prefix}[{}-{}]{rest}", char::from(first), char::from(last)));
    }
}
