//! Redacts secrets in setting values before they are printed or logged.

/// The placeholder for a secret.
const HIDDEN: &str = "(hidden)";
/// A name that contains one of these words denotes a secret.
const SECRET_KEYWORDS: [&str; 12] = [
    "password",
    "passwd",
    "passphrase",
    "pwd",
    "secret",
    "token",
    "credential",
    "authorization",
    "api_key",
    "apikey",
    "access_key",
    "private_key",
];
/// The characters that can separate values within one string.
const SEPARATORS: &[char] = &['&', ';', ',', ' ', '\t', '\n'];
/// In a URL, a user name without a password is treated as a secret token if it has at least this length.
const TOKEN_CHARS_MIN: usize = 20;

/// A value whose `Debug` output is redacted.
#[derive(Clone)]
pub(super) struct Secret(pub(super) String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&hide_within(&self.0))
    }
}

/// Redacts the secrets in the value of the setting `key`.
pub(super) fn hide(key: &str, value: &str) -> String {
    if is_secret_key(key) { HIDDEN.to_owned() } else { hide_within(value) }
}

/// Redacts passwords in URLs, and in pairs such as `password=x`.
pub(super) fn hide_within(value: &str) -> String {
    hide_in_pairs(&hide_in_urls(value))
}

fn is_secret_key(key: &str) -> bool {
    let key = key.to_lowercase().replace('-', "_");
    SECRET_KEYWORDS.iter().any(|word| key.contains(word))
}

fn hide_in_urls(value: &str) -> String {
    // A URL with a single slash is a typo, but still has its password.
    let mut parts = value.split(":/");
    let mut redacted = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (slashes, part) = part.strip_prefix('/').map_or((":/", part), |part| ("://", part));
        redacted.push_str(slashes);
        // Take the text up to the next white space. It may end with the scheme of the next URL, which is
        // harmless because a scheme contains no `@`.
        let end = part.find(char::is_whitespace).unwrap_or(part.len());
        let (address, rest) = part.split_at(end);
        match address.rsplit_once('@').and_then(|(user, host)| Some((visible_prefix(user)?, host))) {
            Some((name, host)) => redacted.extend([name, HIDDEN, "@", host]),
            None => redacted.push_str(address),
        }
        redacted.push_str(rest);
    }
    redacted
}

/// The part of the user info (between `://` and `@`) that precedes the secret. `None` if there is no secret.
fn visible_prefix(user: &str) -> Option<&str> {
    match user.find([':', '/', '?', '#']) {
        // Everything after the `:` is secret, because a password may also contain `/`, `?` or `#`, although
        // it should not.
        Some(at) if user[at..].starts_with(':') => Some(&user[..=at]),
        None if user.len() >= TOKEN_CHARS_MIN => Some(""),
        _ => None,
    }
}

fn hide_in_pairs(value: &str) -> String {
    let (mut redacted, mut rest) = (String::new(), value);
    while let Some(at) = rest.find('=') {
        let (name, secret) = (&rest[..at], &rest[at + 1..]);
        let is_name_char = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-' | '.');
        let name = name.trim_end().rsplit(|c: char| !is_name_char(c)).next().unwrap_or_default();
        redacted.push_str(&rest[..=at]);
        rest = secret;
        if is_secret_key(name) && !secret.is_empty() {
            redacted.push_str(HIDDEN);
            rest = &secret[secret_bytes(secret)..];
        }
    }
    redacted + rest
}

/// The length of the secret at the start of a string, up to the next pair or URL.
fn secret_bytes(text: &str) -> usize {
    let starts_next_value = |(at, separator): &(usize, &str)| {
        let next = text[at + separator.len()..].trim_start();
        let next = next.split(SEPARATORS).next().unwrap_or_default();
        next.contains('=') || next.contains("://")
    };
    text.match_indices(SEPARATORS).find(starts_next_value).map_or(text.len(), |(at, _)| at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_redacted_in_any_position() {
        assert!(!hide_within("postgres:/app:hunter2@db/app").contains("hunter2"));
        for (key, value, redacted) in [
            ("shop.db_password", "x", HIDDEN),
            ("shop.api-key", "x", HIDDEN),
            ("shop.store", "postgres://ada:x@db:1/shop", "postgres://ada:(hidden)@db:1/shop"),
            (
                "shop.stores",
                "postgres://ada:one@db:1/a, postgres://bob:two@db:2/b",
                "postgres://ada:(hidden)@db:1/a, postgres://bob:(hidden)@db:2/b",
            ),
            ("shop.queues", "amqp://a:one@x,amqp://b:two@y", "amqp://a:(hidden)@x,amqp://b:(hidden)@y"),
            ("shop.store", "postgres://ada:o/n#e@db/shop", "postgres://ada:(hidden)@db/shop"),
            ("shop.cache", "redis://:one@cache:6379", "redis://:(hidden)@cache:6379"),
            ("shop.repository", "https://0123456789abcdef0123@example.com", "https://(hidden)@example.com"),
            (
                "shop.store",
                "postgres://db/shop?user=ada&password=one",
                "postgres://db/shop?user=ada&password=(hidden)",
            ),
            ("shop.store", "host=db password=one two user=ada", "host=db password=(hidden) user=ada"),
            ("shop.headers", "authorization=Bearer one,x-team=shop", "authorization=(hidden),x-team=shop"),
        ] {
            assert_eq!(hide(key, value), redacted, "{key}");
        }
    }

    #[test]
    fn non_secret_values_are_shown() {
        for (key, value) in [
            ("shop.site", "http://example.com/@me:you"),
            ("shop.store", "postgres://ada@db/shop"),
            ("shop.keyboard", "qwerty"),
            ("shop.sizes", "1, 2, 3"),
            ("shop.filter", "qmesh=debug,shop=info"),
            ("shop.site", "http://[::1]:80/a?b=c"),
        ] {
            assert_eq!(hide(key, value), value);
        }
    }

    #[test]
    fn redaction_never_panics_and_leaves_no_password() {
        let text = "([a-z]{1,3}://|[a-z:/@=&;, ]{0,4}|é|password=){0,6}";
        qmesh_test_support::seeded::run(&text, |text| {
            let redacted = hide_within(&format!("a://me:HUSH@b,{text} c://me:HUSH@b"));
            assert!(!redacted.contains("HUSH"), "{text:?}: {redacted}");
        });
    }
}
