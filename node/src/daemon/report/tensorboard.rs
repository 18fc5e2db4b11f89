//! Measurements as TensorBoard reads them: an event file.
//!
//! The file is a row of records: length (8 bytes), its checksum, the content, its checksum. All numbers are
//! little-endian. The content is an `Event` of TensorFlow's protocol buffers, of which few fields are needed here.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use prost::Message;

use crate::daemon::report::point::Point;

#[derive(Message)]
struct Event {
    #[prost(double, tag = "1")]
    wall_time: f64,
    #[prost(uint64, tag = "2")]
    step: u64,
    #[prost(string, tag = "3")]
    file_version: String,
    #[prost(message, tag = "5")]
    summary: Option<Summary>,
}

#[derive(Message)]
struct Summary {
    #[prost(message, repeated, tag = "1")]
    values: Vec<Scalar>,
}

#[derive(Message)]
struct Scalar {
    #[prost(string, tag = "1")]
    tag: String,
    #[prost(float, required, tag = "2")]
    simple_value: f32,
}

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
    record(&Event { wall_time: now_s(), file_version: "brain.Event:2".into(), ..Event::default() })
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
    let scalar = |(tag, value): (&str, f64)| Scalar { tag: tag.into(), simple_value: value as f32 };
    let summary = Some(Summary { values: values.map(scalar).into() });
    record(&Event { wall_time: time_s, step: point.step, summary, ..Event::default() })
}

fn record(event: &Event) -> Vec<u8> {
    let content = &event.encode_to_vec();
    let length = (content.len() as u64).to_le_bytes();
    [&length[..], &checksum(&length), content, &checksum(content)].concat()
}

/// CRC-32C with the mask of TensorFlow's record files.
fn checksum(bytes: &[u8]) -> [u8; 4] {
    crc32c::crc32c(bytes).rotate_right(15).wrapping_add(0xa282_ead8).to_le_bytes()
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
