//! The two messages. All systems use the same type, which implements both the serde and the prost traits.

qmesh::include_protos!("order");

use bench::Line;
pub(crate) use bench::Order;

/// An order with one line.
pub(crate) fn small() -> Order {
    Order {
        id: 7_000_000_123,
        customer: "ada@example.org".into(),
        paid: true,
        lines: vec![line(1)],
        ..Order::default()
    }
}

/// An order with 1000 lines, 32 labels and an attachment of 16 KiB.
pub(crate) fn large() -> Order {
    Order {
        lines: (1..=1000).map(line).collect(),
        labels: (0..32)
            .map(|number| (format!("label-{number}"), format!("value of label {number}")))
            .collect(),
        attachment: (0..=u8::MAX).cycle().take(16 * 1024).collect(),
        ..small()
    }
}

fn line(number: u32) -> Line {
    Line {
        item: format!("item-{number:06}"),
        count: number % 12 + 1,
        cents: i64::from(number) * 199 - 5000,
        weight: f64::from(number) / 8.0,
    }
}
