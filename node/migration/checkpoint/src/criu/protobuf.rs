//! Reads and edits CRIU's images field by field, so that the fields of a newer CRIU stay as they are.

use std::fs;
use std::io;
use std::path::Path;

use prost::{decode_length_delimiter, encode_length_delimiter};

/// Bytes of the magic numbers before the record of any image but the inventory.
pub(super) const MAGIC: usize = 8;

/// The wire type of a length-delimited field (a string or message), in the low three bits of its key.
const HAS_LENGTH: usize = 2;

pub(super) fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "an image is corrupt; take the checkpoint again")
}

/// The single record of an image, after `magic` bytes and a length prefix. `None` if the length does not match.
pub(super) fn record(image: &[u8], magic: usize) -> Option<&[u8]> {
    let (length, record) = image.get(magic..)?.split_first_chunk()?;
    (usize::try_from(u32::from_le_bytes(*length)) == Ok(record.len())).then_some(record)
}

/// Copies an image, with `change` applied to its record.
pub(super) fn changed(image: &[u8], magic: usize, change: impl Fn(&[u8]) -> Option<Vec<u8>>) -> Option<Vec<u8>> {
    let record = change(record(image, magic)?)?;
    let length = u32::try_from(record.len()).ok()?;
    Some([&image[..magic], &length.to_le_bytes(), &record[..]].concat())
}

/// One field of an encoded protobuf message.
pub(super) struct Field<'a> {
    pub number: usize,
    pub value: &'a [u8],
    /// The field's whole encoding, including its key and length.
    pub whole: &'a [u8],
}

/// Splits an encoded message into its fields; `None` if it is malformed.
pub(super) fn fields(mut rest: &[u8]) -> Option<Vec<Field<'_>>> {
    let mut fields = Vec::new();
    while !rest.is_empty() {
        let from = rest;
        // A key is a varint, like a length delimiter.
        let key = decode_length_delimiter(&mut rest).ok()?;
        let length = match key & 7 {
            0 => rest.iter().position(|byte| *byte < 0x80)? + 1,
            1 => 8,
            HAS_LENGTH => decode_length_delimiter(&mut rest).ok()?,
            5 => 4,
            _ => return None,
        };
        let (value, after) = rest.split_at_checked(length)?;
        rest = after;
        fields.push(Field { number: key >> 3, value, whole: &from[..from.len() - rest.len()] });
    }
    Some(fields)
}

pub(super) fn value(message: &[u8], number: usize) -> Option<&[u8]> {
    fields(message)?.into_iter().rfind(|field| field.number == number).map(|field| field.value)
}

/// Concatenates all values of field `number`, because protobuf lets a nested message or a list be split across several.
pub(super) fn held(message: &[u8], number: usize) -> Option<Vec<u8>> {
    let parts = fields(message)?.into_iter().filter(|field| field.number == number);
    let parts: Vec<&[u8]> = parts.map(|field| field.value).collect();
    (!parts.is_empty()).then(|| parts.concat())
}

/// Copies a message without the fields `numbers`. All others stay byte for byte, including those of a newer CRIU.
pub(super) fn without(message: &[u8], numbers: &[usize]) -> Option<Vec<u8>> {
    let kept = fields(message)?.into_iter().filter(|field| !numbers.contains(&field.number));
    Some(kept.flat_map(|field| field.whole).copied().collect())
}

/// Copies a message, with `by` applied to the nested message in field `number`, if there is one.
pub(super) fn replace(message: &[u8], number: usize, by: impl Fn(&[u8]) -> Option<Vec<u8>>) -> Option<Vec<u8>> {
    let mut replaced = without(message, &[number])?;
    if let Some(held) = held(message, number) {
        push(&mut replaced, number, &by(&held)?)?;
    }
    Some(replaced)
}

/// Appends a length-delimited field.
pub(super) fn push(message: &mut Vec<u8>, number: usize, value: &[u8]) -> Option<()> {
    encode_length_delimiter(number << 3 | HAS_LENGTH, message).ok()?;
    encode_length_delimiter(value.len(), message).ok()?;
    message.extend(value);
    Some(())
}

/// Appends a varint field.
pub(super) fn push_number(message: &mut Vec<u8>, number: usize, value: usize) -> Option<()> {
    encode_length_delimiter(number << 3, message).ok()?;
    encode_length_delimiter(value, message).ok()
}

/// The value of a varint field.
pub(super) fn number(message: &[u8], field: usize) -> Option<usize> {
    decode_length_delimiter(value(message, field)?).ok()
}

/// The values of a repeated varint field that is not packed.
pub(super) fn numbers(message: &[u8], field: usize) -> Option<Vec<usize>> {
    repeated(message, field).into_iter().map(|value| decode_length_delimiter(value).ok()).collect()
}

/// Each message of a repeated field.
pub(super) fn repeated(message: &[u8], number: usize) -> Vec<&[u8]> {
    let all = fields(message).unwrap_or_default();
    all.into_iter().filter(|field| field.number == number).map(|field| field.value).collect()
}

/// Copies a message, with `by` applied to each element of the repeated field `number`.
pub(super) fn map(message: &[u8], number: usize, mut by: impl FnMut(&[u8]) -> Option<Vec<u8>>) -> Option<Vec<u8>> {
    let mut mapped = without(message, &[number])?;
    for one in repeated(message, number) {
        push(&mut mapped, number, &by(one)?)?;
    }
    Some(mapped)
}

/// Copies a message, with a varint field set to `value`.
pub(super) fn with_number(message: &[u8], field: usize, value: usize) -> Option<Vec<u8>> {
    let mut changed = without(message, &[field])?;
    push_number(&mut changed, field, value)?;
    Some(changed)
}

/// Changes the record of an image. Writes a new file, because the old one may be hard-linked.
pub(super) fn rewrite(path: &Path, change: impl Fn(&[u8]) -> Option<Vec<u8>>) -> io::Result<()> {
    let image = changed(&fs::read(path)?, MAGIC, change).ok_or_else(damaged)?;
    fs::remove_file(path)?;
    fs::write(path, image)
}
