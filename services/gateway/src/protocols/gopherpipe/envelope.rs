//! GopherPipe's envelope, which wraps every request and response.

use super::gob::{self, Fields, GoField, GoType, GoTypes, GobError, Stream, TypeId, Writer};

/// The `RPCType` of a unary call.
pub(super) const UNARY: u64 = 1;
/// Maximum length of a service or method name. A longer one gets an Error frame.
const GO_NAME_BYTES_MAX: usize = 512;
/// The envelope's type id in responses. Any unused id would work.
const ENVELOPE: TypeId = TypeId(67);
const FIELDS: [(&str, TypeId); 5] = [
    ("RPCType", TypeId::UINT),
    ("ServiceName", TypeId::STRING),
    ("MethodName", TypeId::STRING),
    ("CallID", TypeId::UINT),
    ("Body", TypeId::BYTES),
];

/// A request or response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Envelope<'a> {
    pub(super) call_type: u64,
    pub(super) service: &'a str,
    pub(super) method: &'a str,
    pub(super) call_id: u64,
    /// A nested gob stream with the argument or the result.
    pub(super) body: &'a [u8],
}

/// An error from decoding an envelope.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum EnvelopeError {
    #[error(transparent)]
    Gob(#[from] GobError),
    #[error("it is not a struct with the fields RPCType, ServiceName, MethodName, CallID and Body")]
    OtherValue,
    #[error("its field {0} has the wrong type")]
    WrongType(&'static str),
    #[error("it needs a ServiceName and a MethodName, each of at most {GO_NAME_BYTES_MAX} bytes")]
    BadName,
}

impl<'a> Envelope<'a> {
    /// Finds the fields by their names, as Go does, and ignores other fields.
    pub(super) fn decode(stream: &'a Stream<'_>) -> Result<Self, EnvelopeError> {
        let mut decoder = stream.decoder();
        let index_of = |field: &GoField| FIELDS.iter().position(|(name, _)| *name == field.name);
        let go_fields = match stream.types.get(stream.ty)? {
            GoType::Struct { fields, .. } if fields.iter().any(|field| index_of(field) == Some(1)) => fields,
            _ => return Err(EnvelopeError::OtherValue),
        };
        let (mut envelope, mut fields) = (Self::default(), Fields::new(go_fields));
        for (number, field) in go_fields.iter().enumerate() {
            let Some(index) = index_of(field) else { continue };
            if field.ty != FIELDS[index].1 {
                return Err(EnvelopeError::WrongType(FIELDS[index].0));
            }
            if decoder.seek(&mut fields, number)? {
                match index {
                    0 => envelope.call_type = decoder.reader.uint()?,
                    1 => envelope.service = decoder.reader.text()?,
                    2 => envelope.method = decoder.reader.text()?,
                    3 => envelope.call_id = decoder.reader.uint()?,
                    _ => envelope.body = decoder.reader.bytes()?,
                }
            }
        }
        decoder.end(fields)?;
        decoder.finish()?;
        let is_valid_name = |name: &str| (1..=GO_NAME_BYTES_MAX).contains(&name.len());
        if is_valid_name(envelope.service) && is_valid_name(envelope.method) {
            Ok(envelope)
        } else {
            Err(EnvelopeError::BadName)
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let (mut types, mut value, mut next) = (GoTypes::default(), Writer::default(), 0);
        let fields = FIELDS.iter().map(|(name, ty)| GoField::new(*name, *ty)).collect();
        types.define(ENVELOPE, GoType::Struct { name: "Envelope".to_owned(), fields });
        value.field(&mut next, 0).uint(self.call_type);
        value.field(&mut next, 1).bytes(self.service.as_bytes());
        value.field(&mut next, 2).bytes(self.method.as_bytes());
        value.field(&mut next, 3).uint(self.call_id);
        value.field(&mut next, 4).bytes(self.body);
        value.uint(0);
        gob::encode(&types, ENVELOPE, &value.0)
    }
}
