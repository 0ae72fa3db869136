//! The JSON form of a document whose values are sealed. Pure.

use std::collections::BTreeMap;

use serde::{Serialize, Serializer, ser::Error as _};
use yrs::{
    Any, Array as _, ArrayRef, Map as _, MapRef, Out, ReadTxn as _, Text as _, TextRef, Transaction,
    branch::BranchPtr, encoding::read::Cursor, types::TypeRef,
};

use super::update::{ARRAY_TAG, BINARY, BYTES_TAG, EMBED, FORMAT, OBJECT_TAG, SUBDOCUMENT, XML_HOOK};
use crate::{
    error::Error,
    lib0::{Decoder, malformed},
};

/// A shared type, a string in a text, or a sealed value.
struct Part<'a>(Out, &'a Transaction<'a>);

#[derive(Serialize)]
struct Element<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<&'a str>,
    attributes: BTreeMap<&'a str, Part<'a>>,
    children: Vec<Part<'a>>,
}

/// A plain value whose objects keep their order.
#[derive(Serialize)]
#[serde(untagged)]
enum Plain<'a> {
    Scalar(Any),
    Bytes(&'a [u8]),
    Array(Vec<Self>),
    #[serde(serialize_with = "object")]
    Object(Vec<(&'a str, Self)>),
    Subdocument {
        guid: &'a str,
    },
}

pub(super) fn encode(transaction: &Transaction<'_>) -> Result<Vec<u8>, Error> {
    let roots =
        BTreeMap::from_iter(transaction.root_refs().map(|(name, root)| (name, Part(root, transaction))));
    serde_json::to_vec(&roots).map_err(|why| Error::Invalid(format!("the document has no JSON form: {why}")))
}

impl Serialize for Part<'_> {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        match &self.0 {
            Out::Any(Any::Buffer(sealed)) => {
                plain(&mut Decoder(sealed)).map_err(S::Error::custom)?.serialize(output)
            }
            Out::Any(text) => text.serialize(output),
            shared => {
                let branch = shared.try_branch().ok_or_else(|| S::Error::custom("a value is not sealed"))?;
                shared_type(branch.into(), self.1, output)
            }
        }
    }
}

/// Updates do not state the type of a root, so its content decides.
fn shared_type<S: Serializer>(
    branch: BranchPtr,
    transaction: &Transaction<'_>,
    output: S,
) -> Result<S::Ok, S::Error> {
    let map = MapRef::from(branch);
    let attributes = BTreeMap::from_iter(map.iter(transaction).map(|(key, it)| (key, Part(it, transaction))));
    let pieces = TextRef::from(branch).diff(transaction, drop);
    let mut children = Vec::from_iter(pieces.into_iter().map(|it| Part(it.insert, transaction)));
    let has_text = children.iter().any(|it| matches!(it.0, Out::Any(_)));
    if !has_text {
        let is_shown = |it: &Out| !matches!(it, Out::Any(Any::Buffer(it)) if matches!(it[0], EMBED | FORMAT));
        children = ArrayRef::from(branch)
            .iter(transaction)
            .filter(is_shown)
            .map(|it| Part(it, transaction))
            .collect();
    }
    match (branch.type_ref(), attributes.is_empty(), &children[..]) {
        (TypeRef::XmlElement(name), ..) if name.as_bytes()[0] != XML_HOOK => {
            Element { name: name.get(1..), attributes, children }.serialize(output)
        }
        (TypeRef::Map | TypeRef::XmlElement(_), ..) | (TypeRef::Undefined, false, []) => {
            attributes.serialize(output)
        }
        (_, false, _) => Element { name: None, attributes, children }.serialize(output),
        (_, _, [text]) if has_text => text.serialize(output),
        (TypeRef::Text | TypeRef::XmlText, _, []) => "".serialize(output),
        (TypeRef::Undefined, _, []) => output.serialize_none(),
        _ => children.serialize(output),
    }
}

fn plain<'a>(input: &mut Decoder<'a>) -> Result<Plain<'a>, Error> {
    let mut scalar = Cursor::new(input.0);
    Ok(match input.byte()? {
        BINARY | BYTES_TAG => Plain::Bytes(input.bytes()?),
        SUBDOCUMENT => Plain::Subdocument { guid: input.text()? },
        EMBED | FORMAT => Plain::Scalar(Any::Null),
        ARRAY_TAG => Plain::Array((0..input.count()?).map(|_| plain(input)).collect::<Result<_, _>>()?),
        OBJECT_TAG => {
            let entries = (0..input.count()?).map(|_| Ok((input.text()?, plain(input)?)));
            Plain::Object(entries.collect::<Result<_, Error>>()?)
        }
        _ => {
            let value = Any::decode(&mut scalar).map_err(|why| malformed(&why.to_string()))?;
            input.take(scalar.next - 1).map(|_| Plain::Scalar(value))?
        }
    })
}

fn object<S: Serializer>(entries: &[(&str, Plain<'_>)], output: S) -> Result<S::Ok, S::Error> {
    output.collect_map(entries.iter().map(|(key, value)| (key, value)))
}
