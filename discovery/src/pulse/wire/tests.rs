//! Compares the encoding with the golden vectors, and checks ages that are passed on many times.

use qmesh_test_support::golden;

use super::*;

fn id() -> NodeId {
    NodeId::from_bytes(golden::vector("transport", "node_id").try_into().unwrap())
}

fn golden_messages() -> [(&'static str, Message); 5] {
    let unit = AgeUnit(50);
    let entry = Entry { id: id(), generation: 2, version: 4, age: Age(3) };
    let full = Bucket {
        members_hash: 0x0102_0304,
        records_hash: 0x0506_0708,
        ages: vec![Age::NOW, Age(7), Age::NEVER],
    };
    let empty = Bucket { members_hash: 0, records_hash: 0, ages: Vec::new() };
    let (wanted, records) = (vec![id()], vec![SentRecord { entry, text: "Cg".into() }]);
    let news = Records { unit, purpose: Purpose::News, wanted: Vec::new(), records: records.clone() };
    [
        ("pulse", Message::Pulse(Pulse { unit, wants_response: false, buckets: vec![full, empty.clone()] })),
        ("pulse_question", Message::Pulse(Pulse { unit, wants_response: true, buckets: vec![empty] })),
        (
            "pulse_detail",
            Message::Detail(Detail { unit, prefix_bits: 1, buckets: vec![1], entries: vec![entry] }),
        ),
        (
            "pulse_records",
            Message::Records(Records { unit, purpose: Purpose::TruncatedResponse, wanted, records }),
        ),
        ("pulse_news", Message::Records(news)),
    ]
}

#[test]
fn pulse_messages_match_the_golden_vectors() {
    golden::compare("pulse", golden_messages().map(|(name, message)| (name, message.encode().to_vec())));
    for (name, message) in golden_messages() {
        assert_eq!(Message::decode(golden::vector("pulse", name).into()), Ok(message), "{name}");
    }
}

#[test]
fn truncated_messages_and_trailing_bytes_are_malformed() {
    for (name, message) in golden_messages() {
        let bytes = message.encode();
        for length in 0..bytes.len() {
            assert_eq!(Message::decode(bytes.slice(..length)), Err(Rejection::Malformed), "{name}, {length}");
        }
        let longer = [&bytes[..], &[0]].concat();
        assert_eq!(Message::decode(longer.into()), Err(Rejection::Malformed), "{name}");
    }
    let oversize = vec![0; MESSAGE_BYTES_MAX + 1];
    assert_eq!(Message::decode(oversize.into()), Err(Rejection::Oversize));
}

#[test]
fn out_of_range_or_duplicate_buckets_are_malformed() {
    let is_valid_detail = |prefix_bits, buckets: &[u8]| {
        let detail = Detail { unit: AgeUnit(1), prefix_bits, buckets: buckets.to_vec(), entries: Vec::new() };
        Message::decode(Message::Detail(detail).encode()).is_ok()
    };
    assert!(is_valid_detail(1, &[0, 1]) && is_valid_detail(8, &[255]) && is_valid_detail(0, &[]));
    assert!(!is_valid_detail(9, &[]), "a bucket prefix has at most 8 bits");
    assert!(
        !is_valid_detail(1, &[2])
            && !is_valid_detail(9, &[0])
            && !is_valid_detail(1, &[1, 0])
            && !is_valid_detail(1, &[1, 1])
    );
    // Decode a pulse with 512 buckets, which exceeds the limit.
    assert_eq!(Message::decode(vec![1, 0, 0, 0, 1, 0, 9].into()), Err(Rejection::Malformed));
}

#[test]
fn forwarding_never_reduces_an_age() {
    let unit = AgeUnit::new(Duration::from_millis(200), Duration::from_millis(1_800));
    let mut age = Duration::ZERO;
    for hop in 1..300 {
        let Some(decoded) = unit.decode_age(unit.encode_age(age)) else {
            assert!(age > Duration::from_secs(6), "the age overflowed at {age:?}");
            return;
        };
        assert!(decoded > age + Duration::from_millis(25), "{age:?} became {decoded:?} at hop {hop}");
        age = decoded;
    }
    panic!("an age that is forwarded repeatedly must eventually overflow");
}

#[test]
fn the_unit_can_represent_ages_up_to_the_limit() {
    for (interval, limit) in [(200, 1_800), (1_000, 12_000), (200, 60_000), (1, 1)] {
        let limit = Duration::from_millis(limit);
        let unit = AgeUnit::new(Duration::from_millis(interval), limit);
        let decoded = unit.decode_age(unit.encode_age(limit)).unwrap();
        assert!(
            decoded >= limit && decoded <= limit + Duration::from_millis(2 * u64::from(unit.0)),
            "{decoded:?}"
        );
    }
}

#[test]
fn records_that_do_not_fit_are_omitted_and_the_batch_is_incomplete() {
    let entry = Entry { id: id(), generation: 1, version: 1, age: Age::NOW };
    let text: Arc<str> = "x".repeat(5_000).into();
    let record = SentRecord { entry, text };
    let RecordBatch { records, is_complete } = Records::fit(100, std::iter::repeat_n(record.clone(), 20));
    assert!(!is_complete && records.len() == 12, "{}", records.len());
    let message =
        Records { unit: AgeUnit(1), purpose: Purpose::TruncatedResponse, wanted: vec![id(); 100], records };
    assert!(Message::decode(Message::Records(message).encode()).is_ok());
    assert!(Records::fit(0, std::iter::repeat_n(record, 12)).is_complete);
}
