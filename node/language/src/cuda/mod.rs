//! Language models on a CUDA device. The kernels are in the `*.cu` files of this folder. The only `unsafe` code is
//! here, to launch them.
//!
//! [`state`] holds the state of a model and writes its weights. [`pass`] computes what lies between the matrix products
//! of a forward pass. candle's CUDA backend leaves the products to cuBLAS.

#![expect(unsafe_code, reason = "the arguments of a launch cannot be checked by the compiler")]

use candle_core::cuda_backend::WrapErr;
use candle_core::cuda_backend::cudarc::driver::result;
use candle_core::cuda_backend::cudarc::driver::sys::CUmemPool_attribute;
use candle_core::{CudaDevice, Result};

pub(super) mod pass;
pub(super) mod state;
mod unit;

/// Opens a GPU for one model.
///
/// All work of a model goes through one stream, whatever thread it comes from. By default, candle uses one stream per
/// thread. Then weights that one thread has sent may not have arrived when another thread uses them.
pub(super) fn open(gpu: usize) -> Result<candle_core::Device> {
    let device = CudaDevice::new_with_stream(gpu)?;
    // SAFETY: this context has only one stream and never gets another, so there is nothing to synchronize between
    // streams. With event tracking, every tensor would have two events, and every launch would wait for those of its
    // arguments. That takes longer than a small model's kernels.
    unsafe { device.disable_event_tracking() };
    keep_memory(&device)?;
    Ok(candle_core::Device::Cuda(device))
}

/// Makes the driver keep freed memory, so the process keeps the most memory that it ever used. By default, the driver
/// unmaps freed memory whenever the CPU waits for the GPU, which is twice per probe.
fn keep_memory(device: &CudaDevice) -> Result<()> {
    let stream = device.cuda_stream();
    let context = stream.context();
    if !context.has_async_alloc() {
        return Ok(());
    }
    context.bind_to_thread().w()?;
    let mut all = u64::MAX;
    let attribute = CUmemPool_attribute::CU_MEMPOOL_ATTR_RELEASE_THRESHOLD;
    // SAFETY: the device belongs to a context that exists. The value of this attribute is a 64-bit number.
    unsafe {
        let pool = result::device::get_default_mem_pool(context.cu_device()).w()?;
        result::mem_pool::set_attribute(pool, attribute, (&raw mut all).cast()).w()
    }
}

/// Compiles and loads all kernels for a model. So problems with the GPU's software, or with this model on a GPU, show
/// at the start.
pub(super) fn prepare(device: &candle_core::Device, head: usize, heads: usize) -> Result<()> {
    let candle_core::Device::Cuda(device) = device else { return Ok(()) };
    let attention = pass::attention_unit(head, heads)?;
    state::UNIT.load(device, "write_end")?;
    pass::UNIT.load(device, "add")?;
    attention.load(device, "attention")
}

#[cfg(test)]
pub(super) mod tests {
    use super::unit::blocks;

    /// The first GPU.
    pub(crate) fn gpu() -> candle_core::Device {
        super::open(0).expect("a GPU")
    }

    #[test]
    fn launches_are_as_wide_as_they_say() {
        assert_eq!(blocks(2, 256).unwrap().grid_dim.0, 2);
        assert!(blocks(usize::MAX, 256).is_err());
    }
}
