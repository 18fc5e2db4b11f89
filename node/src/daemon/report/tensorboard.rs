//! Measurements as TensorBoard reads them: an event file.
//!
//! The file is a row of records: length (8 bytes), its checksum, the content, its checksum. All numbers are
//! little-endian. The content is an `Event` of TensorFlow's protocol buffers, of which few fields are needed here.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::daemon::report::point::Point;

/// The name of a new event file. TensorBoard knows such files by their names.
pub(crate) fn new_file(folder: &Path) -> PathBuf {
    let seconds = now_s() as u64;
    folder.join(format!("events.out.tfevents.{seconds:010}.rumormill-{}", std::process::id()))
}

fn now_s() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0.0, |since| since.as_secs_f64())
}

/// The first record of a file.
pub(crate) fn beginning() -> Vec<u8> {
    record(&event(now_s(), 0, &field(3, b"brain.Event:2")))
}

/// The record of a measurement.
pub(crate) fn measurement(point: &Point) -> Vec<u8> {
    measurement_at(now_s(), point)
}

fn measurement_at(time_s: f64, point: &Point) -> Vec<u8> {
    let values = [
        ("train/loss", point.train_loss),
        ("eval/loss", point.loss),
        point.calls.map_or(("eval/accuracy", point.accuracy), |calls| ("calls", calls as f64)),
        ("bytes_sent", point.bytes_sent as f64),
    ];
    let value = |(tag, value): (&str, f64)| {
        let number = [&[0x15][..], &(value as f32).to_le_bytes()].concat();
        field(1, &[field(1, tag.as_bytes()), number].concat())
    };
    let summary = field(5, &values.map(value).concat());
    record(&event(time_s, point.step, &summary))
}

/// An event: the time as a double (field 1), the step as a number (field 2), and one more field.
fn event(time_s: f64, step: u64, what: &[u8]) -> Vec<u8> {
    [&[0x09][..], &time_s.to_le_bytes(), &[0x10], &varint(step), what].concat()
}

/// A field that has a length.
fn field(number: u8, content: &[u8]) -> Vec<u8> {
    [&[number << 3 | 2][..], &varint(content.len() as u64), content].concat()
}

fn varint(mut number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}

fn record(content: &[u8]) -> Vec<u8> {
    let length = (content.len() as u64).to_le_bytes();
    [&length[..], &checksum(&length), content, &checksum(content)].concat()
}

/// CRC-32C with the mask of TensorFlow's record files.
fn checksum(bytes: &[u8]) -> [u8; 4] {
    let step = |crc: u32, _| if crc & 1 == 1 { crc >> 1 ^ 0x82f6_3b78 } else { crc >> 1 };
    let crc = bytes.iter().fold(!0, |crc, &byte| (0..8).fold(crc ^ u32::from(byte), step));
    (!crc).rotate_right(15).wrapping_add(0xa282_ead8).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The Python package `tensorboard` 2.22 wrote these bytes for the same event.
    #[test]
    fn records_are_those_of_tensorboard() {
        let point = Point { step: 300, train_loss: 0.5, ..Point::default() };
        let hex: String =
            measurement_at(1.5, &point).iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(
            hex,
            "5c00000000000000c9cdf98f09000000000000f83f10ac022a4e0a110a0a747261696e2f6c6f7373150000003f0a100a096576616c2f6c6f737315000000000a140a0d6576616c2f616363757261637915000000000a110a0a62797465735f73656e741500000000ddb127b2"
        );
    }
}
