//! Rewrites files that use Protobuf editions as proto3 or proto2, which prost-reflect and all clients read.
//!
//! A file becomes proto3 if that syntax can express it, and proto2 otherwise. The wire format is the same in
//! both cases. In proto2, a field with implicit presence gains explicit presence.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use prost_types::{
    FieldOptions,
    field_descriptor_proto::{Label, Type},
};

use super::file::{Field, File, Message, Oneof};

/// `EDITION_2023` and `EDITION_2024`, which have the same defaults for all of [`Features`].
const EDITIONS: [i32; 2] = [1000, 1001];

// Values in `FeatureSet`. None of them is a default.
const IMPLICIT: i32 = 2;
const LEGACY_REQUIRED: i32 = 3;
const CLOSED: i32 = 2;
const EXPANDED: i32 = 2;
const DELIMITED: i32 = 2;

/// The part of `FeatureSet` that affects encoding. A file sets these for all of its fields and enums, which
/// may override them.
#[derive(Clone, Copy, prost::Message)]
struct Features {
    #[prost(int32, optional, tag = "1")]
    presence: Option<i32>,
    #[prost(int32, optional, tag = "2")]
    enum_type: Option<i32>,
    #[prost(int32, optional, tag = "3")]
    repeated_encoding: Option<i32>,
    #[prost(int32, optional, tag = "5")]
    message_encoding: Option<i32>,
}

/// The features in `FileOptions`, `FieldOptions` or `EnumOptions`. Each has them under another number, which
/// the other two do not use.
#[derive(Clone, Copy, prost::Message)]
struct Options {
    #[prost(message, optional, tag = "50")]
    of_file: Option<Features>,
    #[prost(message, optional, tag = "21")]
    of_field: Option<Features>,
    #[prost(message, optional, tag = "7")]
    of_enum: Option<Features>,
}

/// Rewrites all files that use editions. Returns the reason for each file that cannot be rewritten.
pub(super) fn lower(files: &mut BTreeMap<String, File>) -> BTreeMap<String, String> {
    let uses_editions = |file: &File| file.syntax == "editions";
    let names: Vec<_> = files.values().filter(|it| uses_editions(it)).map(|it| it.name.clone()).collect();
    // A proto3 file cannot use the enums of a proto2 file, so one proto2 file may force others.
    let proto2 = files.values().filter(|file| !uses_editions(file) && file.syntax != "proto3");
    let mut closed_enums: BTreeSet<_> = proto2.flat_map(File::all_enums).map(|(name, _)| name).collect();
    let mut is_settled = false;
    while !std::mem::replace(&mut is_settled, true) {
        for file in files.values_mut() {
            if uses_editions(file) && needs_proto2(file, &closed_enums) {
                closed_enums.extend(file.all_enums().into_iter().map(|(name, _)| name));
                (file.syntax, is_settled) = ("proto2".to_owned(), false);
            }
        }
    }
    let lowered = |name: String| Some((name.clone(), lower_file(files.get_mut(&name)?).err()?));
    names.into_iter().filter_map(lowered).collect()
}

fn needs_proto2(file: &File, closed_enums: &BTreeSet<String>) -> bool {
    let inherited = Features::default().with(&file.options);
    let field_needs_it = |(scope, field): &(String, &Field)| {
        let features = inherited.with(&field.options);
        features.presence == Some(LEGACY_REQUIRED)
            || field.default_value.is_some()
            || is_group_like(field, scope) && features.message_encoding == Some(DELIMITED)
            || !field.extendee.is_empty() && !field.extendee.starts_with(".google.protobuf.")
            || closed_enums.contains(field.type_name.trim_start_matches('.'))
    };
    file.all_fields().iter().any(field_needs_it)
        || file.all_messages().iter().any(|(_, message)| !message.extension_ranges.is_empty())
        || file.all_enums().iter().any(|(_, it)| inherited.with(&it.options).enum_type == Some(CLOSED))
}

fn lower_file(file: &mut File) -> Result<(), String> {
    if !EDITIONS.contains(&std::mem::take(&mut file.edition)) {
        return Err("it uses an edition other than 2023 and 2024".to_owned());
    }
    let inherited = Features::default().with(&file.options);
    let messages = file.all_messages();
    let entries: BTreeSet<_> =
        messages.into_iter().filter(|(_, it)| it.is_map_entry()).map(|it| it.0).collect();
    // Maps are length-prefixed regardless of the features.
    let is_map = |field: &Field| entries.contains(field.type_name.trim_start_matches('.'));
    let is_delimited = |field: &Field| {
        field.kind() == Type::Message
            && !is_map(field)
            && inherited.with(&field.options).message_encoding == Some(DELIMITED)
    };
    for (scope, field) in file.all_fields() {
        if !entries.contains(&scope) && is_delimited(field) && !is_group_like(field, &scope) {
            return Err(format!(
                "the field {scope}.{} has message_encoding = DELIMITED, which is supported only for fields \
                 that proto2 could declare as a group",
                field.name
            ));
        }
    }
    let is_proto3 = file.syntax != "proto2";
    let lower_field = |field: &mut Field| {
        if is_delimited(field) {
            field.set_kind(Type::Group);
        }
        apply_features(field, inherited.with(&field.options), is_proto3);
    };
    file.extensions.iter_mut().for_each(lower_field);
    file.edit_messages(&mut |message| {
        if !message.is_map_entry() {
            message.fields.iter_mut().chain(&mut message.extensions).for_each(lower_field);
            if is_proto3 {
                mark_optional_fields(message, inherited);
            }
        }
    });
    if is_proto3 {
        file.syntax = "proto3".to_owned();
    }
    Ok(())
}

/// Whether the field's type is declared beside it, and has the field's name apart from case.
fn is_group_like(field: &Field, scope: &str) -> bool {
    let type_name = field.type_name.trim_start_matches('.');
    let (type_scope, name) = type_name.rsplit_once('.').unwrap_or(("", type_name));
    type_scope == scope && name.to_ascii_lowercase() == field.name
}

fn apply_features(field: &mut Field, features: Features, is_proto3: bool) {
    if field.label() == Label::Repeated {
        let is_packable = !matches!(field.kind(), Type::String | Type::Bytes | Type::Message | Type::Group);
        let is_packed = features.repeated_encoding != Some(EXPANDED);
        if is_packable && is_packed != is_proto3 {
            let packed = FieldOptions { packed: Some(is_packed), ..FieldOptions::default() };
            field.options.extend(packed.encode_to_vec());
        }
    } else if features.presence == Some(LEGACY_REQUIRED) {
        field.set_label(Label::Required);
    }
}

/// Marks the fields with explicit presence as proto3's `optional`, which puts each into a oneof of its own.
fn mark_optional_fields(message: &mut Message, inherited: Features) {
    let field_names = message.fields.iter().map(|field| field.name.clone());
    let mut taken: BTreeSet<_> = field_names.chain(message.oneofs.iter().map(|it| it.name.clone())).collect();
    for field in &mut message.fields {
        let is_scalar =
            field.label() == Label::Optional && !matches!(field.kind(), Type::Message | Type::Group);
        if is_scalar && field.oneof.is_none() && inherited.with(&field.options).presence != Some(IMPLICIT) {
            let mut name = format!("_{}", field.name);
            if taken.contains(&name) {
                name = format!("X{}{name}", message.oneofs.len());
            }
            taken.insert(name.clone());
            (field.oneof, field.proto3_optional) = (i32::try_from(message.oneofs.len()).ok(), true);
            message.oneofs.push(Oneof { name, options: Vec::new() });
        }
    }
}

// === impl Features ===

impl Features {
    /// Overrides these features with those in encoded options. Malformed options override nothing here, and
    /// are rejected when the pool is built.
    fn with(self, options: &[u8]) -> Self {
        let own = Options::decode(options).ok().and_then(|it| it.of_file.or(it.of_field).or(it.of_enum));
        let own = own.unwrap_or_default();
        Self {
            presence: own.presence.or(self.presence),
            enum_type: own.enum_type.or(self.enum_type),
            repeated_encoding: own.repeated_encoding.or(self.repeated_encoding),
            message_encoding: own.message_encoding.or(self.message_encoding),
        }
    }
}
