//! The results of `check` for two versions of a contract.

use qmesh::description::Description;
use qmesh_schema::{Break, Client, Form, Lock, Part, check};

use crate::zoo;

mod old {
    use qmesh::Describe;
    use serde::{Deserialize, Serialize};

    #[derive(Serialize, Deserialize, Describe)]
    pub(super) struct Order {
        count: u32,
        note: Option<String>,
        speed: Speed,
    }

    #[derive(Serialize, Deserialize, Describe)]
    pub(super) enum Speed {
        Slow,
    }

    #[derive(Serialize, Deserialize, Describe)]
    pub(super) struct Bill {
        cents: u32,
        hint: Option<String>,
        payer: String,
        state: State,
    }

    #[derive(Serialize, Deserialize, Describe)]
    pub(super) enum State {
        Open,
    }

    #[qmesh::service(name = "shop.Cart")]
    pub(super) trait Cart {
        async fn moved(&self, sku: String, count: u32);
        async fn extended(&self, sku: String);
        async fn order(&self, order: Order) -> Bill;
        async fn look(&self) -> bool;
        async fn list(&self) -> bool;
        async fn gone(&self);
    }
}

mod new {
    use qmesh::{Describe, Receiver};
    use serde::{Deserialize, Serialize};

    #[derive(Serialize, Deserialize, Describe)]
    pub(super) struct Order {
        count: u64,
        note: String,
        speed: Speed,
        gift: Option<bool>,
        address: String,
    }

    #[derive(Serialize, Deserialize, Describe)]
    pub(super) enum Speed {
        Fast,
        Slow,
    }

    #[derive(Serialize, Deserialize, Describe)]
    pub(super) struct Bill {
        cents: u64,
        state: State,
        #[serde(default)]
        tax: u32,
    }

    #[derive(Serialize, Deserialize, Describe)]
    pub(super) enum State {
        Open,
        Paid,
    }

    #[qmesh::service(name = "shop.Cart")]
    pub(super) trait Cart {
        async fn extended(&self, colour: Option<String>, sku: String);
        async fn moved(&self, count: u32, sku: String);
        async fn order(&self, order: Order) -> Bill;
        async fn look(&mut self) -> bool;
        async fn list(&self) -> Receiver<bool>;
    }
}

fn locks() -> (Lock, Lock) {
    let mut old = Lock::default();
    old.update(&[Description::of::<old::CartContract>()]).unwrap();
    let mut new = old.clone();
    new.update(&[Description::of::<new::CartContract>()]).unwrap();
    (old, new)
}

/// Formats a breaking change as one line, with the old and new callers that it breaks.
fn line(found: &Break) -> String {
    let clients = |clients: &[Client]| match clients.len() {
        5 => "all".to_owned(),
        _ => clients.iter().map(Client::to_string).collect::<Vec<_>>().join(" "),
    };
    format!(
        "{} {}; old: {}; new: {}",
        found.place,
        found.change,
        clients(&found.old_callers),
        clients(&found.new_callers)
    )
}

#[test]
fn each_change_reports_the_callers_that_it_breaks() {
    let (old, new) = locks();
    let lines: Vec<_> = check(&old, &new).unwrap().iter().map(line).collect();
    assert_eq!(
        lines,
        [
            "Bill.cents changes from u32 to u64; old: all; new: JSON GraphQL TypeScript",
            "Bill.hint is removed; old: GraphQL; new: ",
            "Bill.payer is removed; old: all; new: ",
            "Bill.tax is new; old: ; new: GraphQL",
            "Order.address is new; old: all; new: GraphQL",
            "Order.count changes from u32 to u64; old: GraphQL; new: all",
            "Order.gift is new; old: ; new: GraphQL",
            "Order.note changes from Option<String> to String; old: all; new: gRPC",
            "Speed::Fast is new; old: ; new: all",
            "State::Paid is new; old: all; new: ",
            "extended(colour) is new; old: ; new: Rust JSON GraphQL TypeScript",
            "gone is removed; old: all; new: ",
            "list changes from one answer to a stream out; old: all; new: all",
            "look changes from &self to &mut self; old: GraphQL; new: GraphQL",
        ]
    );
}

#[test]
fn a_contract_does_not_break_itself_but_its_removal_breaks_all() {
    let mut lock = Lock::default();
    lock.update(&[zoo::description(), crate::from_proto::description()]).unwrap();
    assert_eq!(check(&lock, &lock).unwrap(), []);
    assert_eq!(line(&check(&lock, &Lock::default()).unwrap()[0]), " is removed; old: all; new: ");
}

#[test]
fn removing_a_derive_breaks_external_clients() {
    let (old, _) = locks();
    let (mut description, mut new) = (old.description("shop.Cart").unwrap().clone(), old.clone());
    description.methods[2].answer.schema = None;
    new.update(&[description]).unwrap();
    let lines: Vec<_> = check(&old, &new).unwrap().iter().map(line).collect();
    assert_eq!(lines, ["order works from Rust only now; old: gRPC JSON GraphQL TypeScript; new: "]);
}

#[test]
fn reordered_and_added_parameters_stay_wire_compatible() {
    let (old, new) = locks();
    let [old, new] = [old, new].map(|lock| {
        qmesh_schema::Contract::new(lock.description("shop.Cart").unwrap().clone(), &lock).unwrap()
    });
    for (caller, service, method, sent, read) in [
        (&old, &new, "moved", r#"{"sku":"a","count":2}"#, r#"{"count":2,"sku":"a"}"#),
        (&old, &new, "extended", r#"{"sku":"a"}"#, r#"{"sku":"a"}"#),
        (&new, &old, "extended", r#"{"colour":"red","sku":"a"}"#, r#"{"sku":"a"}"#),
    ] {
        let message = zoo::from_mesh(caller, method, Part::Arguments, Form::Protobuf, sent).unwrap();
        assert_eq!(zoo::to_mesh(service, method, Part::Arguments, Form::Protobuf, message).unwrap(), read);
    }
}
