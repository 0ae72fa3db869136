//! The fields that an operation selects. Fragments are expanded, and fields with the same response key are
//! merged.

use async_graphql::{
    Name, Pos, Positioned,
    parser::types::{Directive, ExecutableDocument, Field, Selection, SelectionSet},
};
use async_graphql_value::Value;
use qmesh_schema::graphql::{self, Kind, Schema, Source};

use super::{cost::can_merge, error::Error};

pub(super) type Arguments = Vec<(Positioned<Name>, Positioned<Value>)>;

/// One key of an object in the response.
pub(super) struct PlannedField {
    pub(super) key: Name,
    /// The field's position in the document.
    pub(super) at: Pos,
    /// The index of the object's type in the schema.
    pub(super) parent: usize,
    pub(super) target: Target,
    pub(super) arguments: Arguments,
    pub(super) children: Vec<Self>,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Target {
    /// `__typename`.
    TypeName,
    /// `__schema` or `__type`.
    Introspection,
    /// The index of a field in its type.
    Field(usize),
}

/// Builds plans from a document that has passed the cost limits and validation.
pub(super) struct Planner<'a> {
    pub(super) schema: &'a Schema,
    pub(super) document: &'a ExecutableDocument,
    /// Evaluates `@skip` or `@include`, and returns whether to keep the selection.
    pub(super) is_included: &'a mut dyn FnMut(&Directive) -> bool,
}

/// The fields of one object, grouped by response key, in the order in which the keys first appear.
type Groups<'a> = Vec<Vec<&'a Positioned<Field>>>;

// === impl PlannedField ===

impl PlannedField {
    /// The field's definition in the schema. `None` for `__typename`, `__schema` and `__type`.
    pub(super) fn field<'a>(&self, schema: &'a Schema) -> Option<&'a graphql::Field> {
        let Target::Field(index) = self.target else { return None };
        Some(&schema.definitions[self.parent].fields[index])
    }

    pub(super) fn is(&self, source: &Source, schema: &Schema) -> bool {
        self.field(schema).is_some_and(|field| field.source == *source)
    }
}

// === impl Planner ===

impl<'a> Planner<'a> {
    /// Merges the fields that several selection sets select from the type at `parent`.
    pub(super) fn select(
        &mut self,
        parent: usize,
        sets: &[&'a SelectionSet],
    ) -> Result<Vec<PlannedField>, Error> {
        let (mut groups, mut expanded_fragments) = (Groups::new(), Vec::new());
        for set in sets {
            self.collect(set, &mut groups, &mut expanded_fragments);
        }
        groups.iter().map(|group| self.merge(parent, group)).collect()
    }

    /// The fields that a selection set selects, with its fragments expanded. The document need not be valid.
    pub(super) fn fields(&mut self, set: &'a SelectionSet) -> Vec<&'a Positioned<Field>> {
        let mut groups = Groups::new();
        self.collect(set, &mut groups, &mut Vec::new());
        groups.concat()
    }

    /// Groups the fields of `set` by response key, expanding fragments. Every valid fragment applies, because
    /// the schema has neither interfaces nor unions.
    fn collect(
        &mut self,
        set: &'a SelectionSet,
        groups: &mut Groups<'a>,
        expanded_fragments: &mut Vec<&'a Name>,
    ) {
        for selection in &set.items {
            if !selection.node.directives().iter().all(|directive| (self.is_included)(&directive.node)) {
                continue;
            }
            match &selection.node {
                Selection::Field(field) => {
                    let key = &field.node.response_key().node;
                    match groups.iter_mut().find(|group| group[0].node.response_key().node == *key) {
                        Some(group) => group.push(field),
                        None => groups.push(vec![field]),
                    }
                }
                Selection::InlineFragment(fragment) => {
                    self.collect(&fragment.node.selection_set.node, groups, expanded_fragments);
                }
                Selection::FragmentSpread(fragment) => {
                    let name = &fragment.node.fragment_name.node;
                    if let Some(fragment) =
                        self.document.fragments.get(name).filter(|_| !expanded_fragments.contains(&name))
                    {
                        expanded_fragments.push(name);
                        self.collect(&fragment.node.selection_set.node, groups, expanded_fragments);
                    }
                }
            }
        }
    }

    fn merge(&mut self, parent: usize, group: &[&'a Positioned<Field>]) -> Result<PlannedField, Error> {
        let Positioned { node: first, pos: at } = group[0];
        let (key, name) = (first.response_key().node.clone(), first.name.node.as_str());
        // Check for conflicts here, because async-graphql does not check across fragments or merged objects.
        if let Some(other) = group[1..].iter().find(|other| !can_merge(first, &other.node)) {
            let text = format!("`{key}` refers to different fields or arguments: give one of them an alias");
            return Err(Error::invalid(text).at(*at).at(other.pos));
        }
        let schema = self.schema;
        let definition = &schema.definitions[parent];
        let sets: Vec<_> = group.iter().map(|field| &field.node.selection_set.node).collect();
        let is_bare = first.arguments.is_empty() && sets.iter().all(|set| set.items.is_empty());
        let (target, children) = match (name, definition.fields.iter().position(|field| field.name == name)) {
            ("__typename", _) if is_bare => (Target::TypeName, Vec::new()),
            ("__typename", _) => {
                return Err(Error::invalid("`__typename` has no arguments and no fields").at(*at));
            }
            ("__schema" | "__type", _) if parent == Schema::QUERY => (Target::Introspection, Vec::new()),
            (_, Some(index)) => {
                let inner = definition.fields[index].ty.definition();
                let object = inner.filter(|&inner| schema.definitions[inner].kind == Kind::Object);
                (Target::Field(index), object.map_or(Ok(Vec::new()), |object| self.select(object, &sets))?)
            }
            (_, None) => {
                return Err(Error::invalid(format!("`{}` has no field `{name}`", definition.name)).at(*at));
            }
        };
        Ok(PlannedField { key, at: *at, parent, target, arguments: first.arguments.clone(), children })
    }
}
