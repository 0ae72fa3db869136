//! Encodes and decodes the identity of the control client on whose behalf a node calls.

use qmesh_transport::NodeId;

use crate::{call::Caller, wire::messages::DelegatedCaller};

/// Encodes the identity of the control client `guest`.
pub(crate) fn to_wire(guest: &Caller) -> DelegatedCaller {
    DelegatedCaller { id: guest.id().as_bytes().to_vec(), name: guest.name().to_owned() }
}

/// `None` if the id or the name is invalid.
pub(crate) fn from_wire(DelegatedCaller { id, name }: DelegatedCaller) -> Option<Caller> {
    Caller::client_of_other_node(NodeId::from_bytes(id.try_into().ok()?), name)
}

#[cfg(test)]
mod tests {
    use qmesh_transport::Role;

    use super::*;

    #[test]
    fn a_delegated_caller_has_a_name_and_an_id() {
        let guest =
            |id: &[u8], name: &str| from_wire(DelegatedCaller { id: id.to_vec(), name: name.to_owned() });
        let ops = guest(&[7; 16], "ops").unwrap();
        assert_eq!((ops.to_string().as_str(), ops.role()), ("client/ops", Role::Client));
        assert_eq!(to_wire(&ops), DelegatedCaller { id: vec![7; 16], name: "ops".to_owned() });
        for (id, name) in [(&[7; 15][..], "ops"), (&[7; 16], ""), (&[7; 16], &"x".repeat(64))] {
            assert!(guest(id, name).is_none(), "{name}");
        }
    }
}
