//! A `Remote` reference is an opaque string in every output, and its type names its contract.

use qmesh::{Describe, Remote, description::Description};
use qmesh_schema::{Contract, Lock, check, graphql, openapi, proto, types::Type, typescript};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize, Describe)]
struct Seat {
    guest: Option<Remote<GuestClient>>,
}

#[derive(Serialize, Deserialize, Describe)]
struct Line {
    text: String,
    room: Remote<RoomClient>,
}

#[qmesh::service(name = "chat.Room")]
trait Room {
    async fn join(&self, guest: Remote<GuestClient>, seats: Vec<Seat>) -> Remote<RoomClient>;
}

#[qmesh::service(name = "chat.Guest")]
trait Guest {
    async fn hear(&self, line: Line);
}

fn lock_of(description: Description) -> Lock {
    let mut lock = Lock::default();
    lock.update(&[description]).unwrap();
    lock
}

#[test]
fn the_type_of_a_reference_leads_to_the_description_of_its_contract() {
    let room = Contract::new(Description::of::<RoomContract>(), &Lock::default()).unwrap();
    let Type::String(text) = &room.method("join").unwrap().parameters.fields[0].ty else {
        panic!("expected a string type")
    };
    assert_eq!(text.remote_contract(), Some("chat.Guest"));

    let guest =
        Contract::new(room.description().remote_contract("chat.Guest").unwrap(), &Lock::default()).unwrap();
    let line = guest.types().record(&guest.method("hear").unwrap().parameters.fields[0].ty).unwrap();
    let contracts = line.fields.iter().map(|field| match &field.ty {
        Type::String(text) => text.remote_contract(),
        other => panic!("{other}"),
    });
    assert_eq!(contracts.collect::<Vec<_>>(), [None, Some("chat.Room")]);
}

#[test]
fn every_output_represents_a_reference_as_a_string() {
    let room = Contract::new(Description::of::<RoomContract>(), &Lock::default()).unwrap();
    assert!(room.rust_only().is_empty());
    for (output, expected) in [
        (proto(&room), "optional string guest ="),
        (typescript(&[&room]), "guest: string"),
        (graphql(&[&room]), "guest: String!"),
        (openapi(&[&room]).to_string(), r#""format":"qmesh-remote:chat.Guest""#),
    ] {
        assert!(output.contains(expected) && !output.contains("hear"), "{output}");
    }
}

#[test]
fn references_round_trip_in_a_lock_and_changing_their_contract_is_breaking() {
    let description = Description::of::<RoomContract>();
    let lock = lock_of(description.clone());
    assert_eq!(check(&Lock::parse(&lock.to_string()).unwrap(), &lock).unwrap(), []);

    let mut changed = description;
    changed.definitions["RemoteOfChatGuest"]["format"] = "qmesh-remote:chat.Other".into();
    assert!(!check(&lock, &lock_of(changed)).unwrap().is_empty());
}
