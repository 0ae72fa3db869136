//! Looks up the source comments in the files of a Protobuf descriptor pool.

use std::collections::BTreeMap;

use prost_reflect::{DescriptorPool, FileDescriptor};

/// The comments, keyed by file name and then by the element's path in `SourceCodeInfo`.
pub(crate) struct Comments<'a>(BTreeMap<&'a str, BTreeMap<&'a [i32], &'a str>>);

impl<'a> Comments<'a> {
    pub(crate) fn of(pool: &'a DescriptorPool) -> Self {
        let files = pool.file_descriptor_protos().map(|file| {
            let locations = file.source_code_info.iter().flat_map(|info| &info.location);
            let comments = locations.filter_map(|location| {
                let text = location.leading_comments.as_ref().or(location.trailing_comments.as_ref())?;
                Some((location.path.as_slice(), text.as_str()))
            });
            (file.name(), comments.collect())
        });
        Self(files.collect())
    }

    /// The comment of an element, without the space that follows each `//`.
    pub(crate) fn at(&self, file: &FileDescriptor, path: &[i32]) -> String {
        let text =
            self.0.get(file.name()).and_then(|comments| comments.get(path)).copied().unwrap_or_default();
        let lines: Vec<_> =
            text.trim_end().lines().map(|line| line.strip_prefix(' ').unwrap_or(line)).collect();
        lines.join("\n")
    }
}
