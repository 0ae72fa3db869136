//! Fuzz targets: files with addresses. See [`crate::fuzzing`].

#![expect(clippy::missing_panics_doc, reason = "a fuzz target reports a bug by panicking")]

use super::files;

/// Parses a node's address file, and checks that each address round-trips.
pub fn discovery_address_file(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else { return };
    for address in files::addresses_in(text) {
        assert_eq!(address.to_string().parse(), Ok(address));
    }
}
