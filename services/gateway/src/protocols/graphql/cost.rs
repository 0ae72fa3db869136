//! Parses a document and checks its cost against the limits, before anything runs.

use std::collections::{BTreeMap, BTreeSet};

use async_graphql::{
    Name, Pos, Positioned, ServerError,
    parser::{
        parse_query,
        types::{
            Directive, ExecutableDocument, Field, FragmentSpread, OperationType, Selection, SelectionSet,
        },
    },
};
use async_graphql_value::Value;

use super::error::Error;
use crate::dispatch::limits::Limits;

/// Maximum nesting of brackets in a document, and of fields and fragments after expansion. The parser and all
/// walks over a document are recursive. Deeper documents are rejected.
pub(super) const NESTING_MAX: usize = 48;
/// Maximum distinct aliases of one field in an operation. An operation with more is rejected.
const ALIASES_MAX: usize = 16;
/// Maximum alias length. A response repeats the alias for each list item. Longer aliases are rejected.
const ALIAS_BYTES_MAX: usize = 128;
/// Maximum aliases in an operation's introspections, after expanding fragments. Each alias can repeat the
/// whole schema, and an introspection's size is only known once it is built. An operation with more is
/// rejected.
const INTROSPECTION_ALIASES_MAX: usize = 16;
/// Maximum nesting, in an introspection, of list fields such as `fields` and `interfaces`, which lead from a
/// type to other types. Each such list multiplies the response size. Deeper introspections are rejected.
const TYPE_LISTS_MAX: usize = 2;
/// Maximum steps in those parts of async-graphql's validation that are not linear. A step compares two arguments,
/// or copies 16 bytes.
const VALIDATION_STEPS_MAX: usize = 4_000_000;
/// The steps that one validation error counts as.
const STEPS_PER_ERROR: usize = 1000;

/// A document that is within the limits.
pub(super) struct CostedDocument {
    pub(super) document: ExecutableDocument,
    /// Number of fields, fragments and directives.
    pub(super) selections: usize,
    /// Number of values in arguments.
    pub(super) values: usize,
}

struct CostCounter<'a> {
    document: &'a ExecutableDocument,
    limits: &'a Limits,
    /// Number of fields, fragments and directives counted so far.
    selections: usize,
    /// Number of argument values counted so far.
    values: usize,
    validation_steps: usize,
    /// The steps to copy the document's longest name into an error.
    steps_per_name: usize,
    /// The fields with each parent and response key, in this operation.
    merged: BTreeMap<(usize, &'a Name), MergedField<'a>>,
    used_fragments: BTreeSet<&'a Name>,
    /// The fragments that enclose the current selection.
    enclosing_fragments: Vec<&'a Name>,
    /// The response keys that require a call, in this operation.
    calls: BTreeSet<&'a Name>,
    /// The aliases of each field, in this operation.
    aliases: BTreeMap<&'a Name, BTreeSet<&'a Name>>,
    /// Number of aliased fields in this operation's introspections.
    introspection_aliases: usize,
}

#[derive(Clone, Copy)]
struct MergedField<'a> {
    number: usize,
    /// The field with the most arguments.
    widest: &'a Field,
    /// Whether two of the fields differ, so that each further one differs from one of them.
    has_conflict: bool,
}

/// A selection's position in the document.
#[derive(Clone, Copy, Default)]
struct Location {
    /// The number of the enclosing [`MergedField`], or 0.
    parent: usize,
    /// Number of enclosing fields and fragments.
    nesting: usize,
    /// Number of enclosing fields.
    depth: usize,
    /// Whether the selection is at the root of a subscription, where the field `live` starts a live query.
    may_be_live: bool,
    /// Inside an introspection, the number of enclosing list fields that count towards `TYPE_LISTS_MAX`.
    /// `None` outside an introspection.
    type_lists: Option<usize>,
}

/// Parses a document, and checks it against the limits. Fragments count once per use, regardless of `@skip`
/// and `@include`.
pub(super) fn parse(text: &str, limits: &Limits) -> Result<CostedDocument, Error> {
    if text.len() > limits.graphql_document_bytes_max {
        let (length, limit) = (text.len(), limits.graphql_document_bytes_max);
        return Err(Error::limit_exceeded(format!(
            "the document has {length} bytes, and the limit is {limit}: send large values as variables"
        )));
    }
    let longest_name = scan(text.as_bytes())?;
    let document = parse_query(text).map_err(ServerError::from)?;
    let (selections, values) = CostCounter::count_document(&document, limits, longest_name)?;
    Ok(CostedDocument { document, selections, values })
}

/// Rejects input that would make the parser recurse too deeply. Strings and comments are delimited as in the
/// parser, which stops at an unterminated string. Returns the length of the longest name.
fn scan(mut text: &[u8]) -> Result<usize, Error> {
    let (mut open_brackets, mut longest_name) = (0_usize, 0);
    let is_in_name = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    loop {
        text = match text {
            [] => return Ok(longest_name),
            [first, ..] if is_in_name(first) => {
                let length = text.iter().take_while(|byte| is_in_name(byte)).count();
                longest_name = longest_name.max(length);
                &text[length..]
            }
            [b'#', rest @ ..] => {
                &rest[rest.iter().position(|byte| b"\r\n".contains(byte)).unwrap_or(rest.len())..]
            }
            // Reject an unterminated block string. The parser would read its three opening quotes as an empty
            // string and the start of another string.
            [b'"', b'"', b'"', rest @ ..] => after_block_string(rest)
                .ok_or_else(|| Error::invalid(r#"a block string has no closing """"#))?,
            [b'"', rest @ ..] => after_string(rest),
            [b'{' | b'[' | b'(', ..] if open_brackets == NESTING_MAX => return Err(too_nested()),
            [b'{' | b'[' | b'(', rest @ ..] => {
                open_brackets += 1;
                rest
            }
            [b'}' | b']' | b')', rest @ ..] => {
                open_brackets = open_brackets.saturating_sub(1);
                rest
            }
            [_, rest @ ..] => rest,
        };
    }
}

fn after_block_string(mut text: &[u8]) -> Option<&[u8]> {
    loop {
        text = match text {
            [] => return None,
            [b'"', b'"', b'"', rest @ ..] => return Some(rest),
            [b'\\', b'"', b'"', b'"', rest @ ..] | [_, rest @ ..] => rest,
        };
    }
}

fn after_string(mut text: &[u8]) -> &[u8] {
    loop {
        text = match text {
            [] => return text,
            [b'"', rest @ ..] => return rest,
            [b'\\', _, rest @ ..] | [_, rest @ ..] => rest,
        };
    }
}

fn too_nested() -> Error {
    Error::limit_exceeded(format!("the document nests more than {NESTING_MAX} levels deep"))
}

impl<'a> CostCounter<'a> {
    /// Counts every operation, since validation walks them all. Returns the numbers of selections and values.
    fn count_document(
        document: &'a ExecutableDocument,
        limits: &'a Limits,
        longest_name: usize,
    ) -> Result<(usize, usize), Error> {
        let (used_fragments, calls, aliases) = Default::default();
        let mut count = Self {
            document,
            limits,
            selections: 0,
            values: 0,
            validation_steps: 0,
            steps_per_name: longest_name / 16,
            merged: BTreeMap::new(),
            used_fragments,
            enclosing_fragments: Vec::new(),
            calls,
            aliases,
            introspection_aliases: 0,
        };
        for (_, operation) in document.operations.iter() {
            let values_before = count.values;
            count.merged.clear();
            count.calls.clear();
            count.aliases.clear();
            count.introspection_aliases = 0;
            let may_be_live = operation.node.ty == OperationType::Subscription;
            count.count_selection_set(
                &operation.node.selection_set.node,
                Location { may_be_live, ..Location::default() },
            )?;
            // The error for each undefined, unused or mistyped variable has copies of names.
            let variables = count.values - values_before + operation.node.variable_definitions.len();
            let steps = variables.saturating_mul(count.steps_per_name);
            count.count_steps(steps, "shorten the longest name", operation.pos)?;
        }
        // Reject unused fragments: they have not been counted, so they must not reach validation.
        let unused = document.fragments.iter().filter(|(name, _)| !count.used_fragments.contains(name));
        match unused.min_by_key(|(_, fragment)| fragment.pos) {
            Some((name, fragment)) => {
                Err(Error::invalid(format!("no operation uses the fragment `{name}`")).at(fragment.pos))
            }
            None => Ok((count.selections, count.values)),
        }
    }

    fn count_selection_set(&mut self, set: &'a SelectionSet, location: Location) -> Result<(), Error> {
        let location = Location { nesting: location.nesting + 1, ..location };
        for selection in &set.items {
            if location.nesting > NESTING_MAX {
                return Err(too_nested().at(selection.pos));
            }
            self.selections += 1;
            self.directives(selection.node.directives(), selection.pos)?;
            match &selection.node {
                Selection::Field(field) => self.field(field, location)?,
                Selection::FragmentSpread(spread) => self.spread(spread, location)?,
                Selection::InlineFragment(fragment) => {
                    self.count_selection_set(&fragment.node.selection_set.node, location)?
                }
            }
        }
        Ok(())
    }

    fn directives(&mut self, directives: &[Positioned<Directive>], at: Pos) -> Result<(), Error> {
        self.selections += directives.len();
        if self.selections > self.limits.graphql_selections {
            let limit = self.limits.graphql_selections;
            let text = format!("the document has more than {limit} fields once its fragments are expanded");
            return Err(Error::limit_exceeded(text).at(at));
        }
        directives.iter().try_for_each(|directive| self.arguments(&directive.node.arguments))
    }

    fn spread(&mut self, spread: &'a Positioned<FragmentSpread>, location: Location) -> Result<(), Error> {
        let name = &spread.node.fragment_name.node;
        let Some(fragment) = self.document.fragments.get(name) else {
            return Err(Error::invalid(format!("the document has no fragment `{name}`")).at(spread.pos));
        };
        if self.enclosing_fragments.contains(&name) {
            return Err(Error::invalid(format!("the fragment `{name}` contains itself")).at(spread.pos));
        }
        self.directives(&fragment.node.directives, fragment.pos)?;
        self.used_fragments.insert(name);
        self.enclosing_fragments.push(name);
        self.count_selection_set(&fragment.node.selection_set.node, location)?;
        self.enclosing_fragments.pop();
        Ok(())
    }

    fn field(&mut self, field: &'a Positioned<Field>, location: Location) -> Result<(), Error> {
        let Field { alias, name: Positioned { node: name, .. }, arguments, selection_set, .. } = &field.node;
        let limit_exceeded = |text: String| Err(Error::limit_exceeded(text).at(field.pos));
        self.arguments(arguments)?;
        if let Some(alias) = alias {
            if alias.node.len() > ALIAS_BYTES_MAX {
                return limit_exceeded(format!("an alias has more than {ALIAS_BYTES_MAX} bytes"));
            }
            let aliases = self.aliases.entry(name).or_default();
            aliases.insert(&alias.node);
            if aliases.len() > ALIASES_MAX {
                return limit_exceeded(format!("the field `{name}` has more than {ALIASES_MAX} aliases"));
            }
        }
        let parent = self.merge(field, location)?;
        let mut child_location =
            Location { parent, depth: location.depth + 1, may_be_live: false, ..location };
        match (name.as_str(), &mut child_location.type_lists) {
            ("live", _) if location.may_be_live => child_location.depth = 0,
            ("__schema" | "__type", lists @ None) => *lists = Some(0),
            ("types" | "fields" | "inputFields" | "interfaces" | "possibleTypes", Some(lists)) => *lists += 1,
            ("__typename" | "services", _) => {}
            _ if location.depth == 0 => {
                self.calls.insert(&field.node.response_key().node);
            }
            _ => {}
        }
        self.introspection_aliases += usize::from(alias.is_some() && child_location.type_lists.is_some());
        let Limits { graphql_calls: calls, graphql_depth: depth, .. } = *self.limits;
        match child_location.type_lists {
            _ if self.calls.len() > calls => {
                limit_exceeded(format!("the operation makes more than {calls} calls"))
            }
            None if child_location.depth > depth => {
                limit_exceeded(format!("fields nest more than {depth} levels deep"))
            }
            Some(lists) if lists > TYPE_LISTS_MAX => limit_exceeded(format!(
                "the introspection nests more than {TYPE_LISTS_MAX} lists of types or fields"
            )),
            Some(_) if self.introspection_aliases > INTROSPECTION_ALIASES_MAX => limit_exceeded(format!(
                "the introspection has more than {INTROSPECTION_ALIASES_MAX} aliases once its fragments are expanded"
            )),
            _ => self.count_selection_set(&selection_set.node, child_location),
        }
    }

    /// Counts the validation of a repeated field, and returns the number of its response key. For each enclosing
    /// selection set, async-graphql compares the names and all pairs of arguments, and makes an error per difference.
    fn merge(&mut self, field: &'a Positioned<Field>, location: Location) -> Result<usize, Error> {
        let (key, new) = (
            &field.node.response_key().node,
            MergedField { number: self.selections, widest: &field.node, has_conflict: false },
        );
        let merged = self.merged.entry((location.parent, key)).or_insert(new);
        let MergedField { number, widest, has_conflict } = *merged;
        let (earlier, own) = (widest.arguments.len(), field.node.arguments.len());
        if own > earlier {
            merged.widest = &field.node;
        }
        if number != new.number {
            let (compared, advice) = (earlier * location.nesting, "repeat fewer fields");
            self.count_steps(compared.saturating_mul(own), advice, field.pos)?;
            if has_conflict || !can_merge(widest, &field.node) {
                self.merged.entry((location.parent, key)).and_modify(|it| it.has_conflict = true);
                let errors = (earlier + 1) * location.nesting;
                self.count_steps(
                    errors.saturating_mul(STEPS_PER_ERROR + self.steps_per_name),
                    advice,
                    field.pos,
                )?;
            }
        }
        Ok(number)
    }

    fn count_steps(&mut self, steps: usize, advice: &str, at: Pos) -> Result<(), Error> {
        self.validation_steps = self.validation_steps.saturating_add(steps);
        if self.validation_steps > VALIDATION_STEPS_MAX {
            return Err(
                Error::limit_exceeded(format!("the document takes too long to validate: {advice}")).at(at)
            );
        }
        Ok(())
    }

    /// Counts the values in arguments. A document without fragments has fewer values than bytes, so the
    /// document size limit also serves as the limit on values after fragment expansion.
    fn arguments(&mut self, arguments: &[(Positioned<Name>, Positioned<Value>)]) -> Result<(), Error> {
        for (_, value) in arguments {
            self.values += values_in(&value.node);
            if self.values > self.limits.graphql_document_bytes_max {
                let limit = self.limits.graphql_document_bytes_max;
                let text =
                    format!("the document has more than {limit} values once its fragments are expanded");
                return Err(Error::limit_exceeded(text).at(value.pos));
            }
        }
        Ok(())
    }
}

pub(super) fn values_in(value: &Value) -> usize {
    1 + match value {
        Value::List(items) => items.iter().map(values_in).sum(),
        Value::Object(fields) => fields.values().map(values_in).sum(),
        _ => 0,
    }
}

pub(super) fn can_merge(one: &Field, other: &Field) -> bool {
    let is_in_other =
        |(name, value): &(Positioned<Name>, Positioned<Value>)| other.get_argument(&name.node) == Some(value);
    one.name == other.name
        && one.arguments.len() == other.arguments.len()
        && one.arguments.iter().all(is_in_other)
}
