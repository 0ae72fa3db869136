//! Names of mailboxes: `billing`, `billing/refunds`, and their dead letters `billing.dead`.

use crate::mailbox::MailboxError;

/// Maximum length of a mailbox name in bytes, without `.dead`. Longer names are rejected.
const NAME_BYTES_MAX: usize = 128;
const DEAD: &str = ".dead";

/// A valid name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Name<'a> {
    /// The name without `.dead`.
    pub(super) mailbox: &'a str,
    pub(super) side: Side,
}

/// One of the two queues of a mailbox: its live messages, or its dead letters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Live,
    Dead,
}

impl<'a> Name<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Self, MailboxError> {
        let (mailbox, side) = text.strip_suffix(DEAD).map_or((text, Side::Live), |name| (name, Side::Dead));
        let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./@:".contains(&byte);
        let has_valid_start = mailbox.starts_with(|first: char| first.is_ascii_alphanumeric());
        if has_valid_start
            && mailbox.len() <= NAME_BYTES_MAX
            && mailbox.bytes().all(is_legal)
            && !mailbox.ends_with(DEAD)
        {
            return Ok(Self { mailbox, side });
        }
        Err(MailboxError::Invalid(format!(
            "{:?} is not a mailbox name: write 1 to {NAME_BYTES_MAX} characters from a-z, A-Z, 0-9 and \
             -_./@: with a letter or digit first, as in billing/refunds",
            &text[..text.floor_char_boundary(64)]
        )))
    }

    /// The name of the node or client that owns the mailbox.
    pub(super) fn owner(self) -> &'a str {
        self.mailbox.split('/').next().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_identifies_its_owner_and_whether_it_is_for_dead_letters() {
        let name = Name::parse("billing/refunds.dead").unwrap();
        assert_eq!((name.mailbox, name.side, name.owner()), ("billing/refunds", Side::Dead, "billing"));
        for wrong in ["", ".dead", "a.dead.dead", "a b", "/a", "ü", &"a".repeat(129)] {
            assert!(Name::parse(wrong).is_err(), "{wrong}");
        }
        qmesh_test_support::seeded::run(&"\\PC{0,140}", |text| drop(Name::parse(&text)));
    }
}
