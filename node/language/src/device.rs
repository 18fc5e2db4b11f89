//! Opens the device on which a language model computes.

use rumormill_model::objective::device::Device;

/// Opens the device.
///
/// # Errors
/// If the device does not exist or this build cannot use it. The error says what would help.
pub(crate) fn open(device: Device) -> Result<candle_core::Device, crate::LanguageError> {
    match device {
        Device::Cpu => Ok(candle_core::Device::Cpu),
        #[cfg(feature = "cuda")]
        Device::Cuda(gpu) => crate::cuda::open(gpu).map_err(|error| refuses(device, &error)),
        #[cfg(not(feature = "cuda"))]
        Device::Cuda(_) => Err(crate::LanguageError::Setting {
            setting: "--device",
            problem: format!(
                "{device}: this program was built without CUDA; build it with `--features cuda`, where the CUDA \
                 toolkit is installed, or leave --device out"
            ),
        }),
    }
}

/// The error for a device that cannot be used. It says what would help.
#[cfg(feature = "cuda")]
pub(crate) fn refuses(device: Device, error: &candle_core::Error) -> crate::LanguageError {
    let error = error.to_string();
    let first = error.lines().next().unwrap_or_default();
    crate::LanguageError::Setting {
        setting: "--device",
        problem: format!(
            "{device}: cannot be used ({first}); `nvidia-smi -L` lists the GPUs, counted from 0, and --device cpu \
             needs none"
        ),
    }
}

#[cfg(all(test, not(feature = "cuda")))]
mod tests {
    use super::*;

    #[test]
    fn a_build_without_cuda_says_how_to_get_it() {
        let error = open(Device::Cuda(1)).unwrap_err().to_string();
        assert!(error.contains("cuda:1") && error.contains("--features cuda"), "{error}");
    }
}
