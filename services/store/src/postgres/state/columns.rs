//! Converts between the types of the columns and those of the store's interface.

use bytes::Bytes;

pub(super) const fn bigint(number: u64) -> i64 {
    if number > i64::MAX as u64 { i64::MAX } else { number.cast_signed() }
}

/// Keys are `bytea`, because `text` rejects a zero byte.
pub(super) fn text(row: &tokio_postgres::Row, column: usize) -> Result<String, tokio_postgres::Error> {
    Ok(String::from_utf8_lossy(row.try_get(column)?).into_owned())
}

pub(super) fn bytes(
    row: &tokio_postgres::Row,
    column: usize,
) -> Result<Option<Bytes>, tokio_postgres::Error> {
    Ok(row.try_get::<_, Option<&[u8]>>(column)?.map(Bytes::copy_from_slice))
}

pub(super) fn number(row: &tokio_postgres::Row, column: usize) -> Result<Option<u64>, tokio_postgres::Error> {
    Ok(row.try_get::<_, Option<i64>>(column)?.map(i64::cast_unsigned))
}
