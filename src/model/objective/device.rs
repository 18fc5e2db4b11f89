//! The device on which a language model computes.

use std::str::FromStr;

use thiserror::Error;

/// A device, as users name it: `cpu`, `cuda` or `cuda:N`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, derive_more::Display)]
pub enum Device {
    /// The CPU and its memory.
    #[default]
    #[display("cpu")]
    Cpu,
    /// An NVIDIA GPU, counted from 0. Needs the feature `cuda`.
    #[display("cuda:{_0}")]
    Cuda(usize),
}

/// The error for a text that names no device.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0:?} is no device; say cpu, cuda (the first GPU) or cuda:N (counted from 0)")]
pub struct DeviceNameError(String);

impl FromStr for Device {
    type Err = DeviceNameError;

    fn from_str(text: &str) -> Result<Device, DeviceNameError> {
        let gpu = match text.strip_prefix("cuda") {
            None if text == "cpu" => return Ok(Device::Cpu),
            Some("") => Some(0),
            // Only digits are allowed. The number parser would also accept a plus sign.
            Some(rest) => rest
                .strip_prefix(':')
                .filter(|rest| !rest.starts_with('+'))
                .and_then(|number| number.parse().ok()),
            None => None,
        };
        gpu.map(Device::Cuda).ok_or_else(|| DeviceNameError(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_devices_are_read_and_written() {
        for (text, device) in
            [("cpu", Device::Cpu), ("cuda:0", Device::Cuda(0)), ("cuda:12", Device::Cuda(12))]
        {
            assert_eq!(text.parse(), Ok(device));
            assert_eq!(device.to_string(), text);
        }
        assert_eq!("cuda".parse(), Ok(Device::Cuda(0)));
        for text in ["", "gpu", "cuda:", "cuda:-1", "cuda:+1", "cuda0", "cuda:x", "CPU", "cpu:0"] {
            assert!(text.parse::<Device>().is_err(), "{text}");
        }
    }
}
