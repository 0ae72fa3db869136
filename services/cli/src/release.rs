//! Orders nodes by their release of qmesh.

use qmesh::About;

/// A release of qmesh. A newer one is greater.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Release {
    /// Up to 0.1.2.
    BeforeGrants,
    /// 0.1.3, the last that reports no number.
    Unnumbered,
    Numbered(Vec<u64>),
}

impl Release {
    /// `about` must come from the node itself, because an older node drops the number from the reports of others.
    pub(crate) fn of(about: &About) -> Self {
        match &about.release {
            Some(version) => Self::numbered(version),
            None if about.verifies_grants() => Self::Unnumbered,
            None => Self::BeforeGrants,
        }
    }

    /// Whether it is older than this command.
    pub(crate) fn is_outdated(&self) -> bool {
        *self < Self::numbered(env!("CARGO_PKG_VERSION"))
    }

    /// A suffix, such as `-rc.1`, does not count.
    fn numbered(version: &str) -> Self {
        Self::Numbered(version.split(['.', '-', '+']).take(3).map_while(|part| part.parse().ok()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_ordered_by_their_numbers() {
        let unnumbered = [Release::BeforeGrants, Release::Unnumbered];
        let numbered = ["0.1.4", "0.1.9-rc.20", "0.1.10", "0.2.0"].map(Release::numbered);
        assert!(unnumbered.iter().chain(&numbered).is_sorted_by(|older, newer| older < newer));
        assert!(unnumbered.iter().all(Release::is_outdated));
        assert!(!Release::numbered(env!("CARGO_PKG_VERSION")).is_outdated());
        assert!(!Release::numbered("99.0.0").is_outdated());
    }
}
