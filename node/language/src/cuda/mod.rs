//! Language models on a CUDA device. The kernels are in the `*.cu` files of this folder. The only `unsafe` code is
//! here, to launch them.
//!
//! [`state`] holds the state of a model and writes its weights. [`pass`] computes what lies between the matrix products
//! of a forward pass. candle's CUDA backend leaves the products to cuBLAS.

#![expect(unsafe_code, reason = "the arguments of a launch cannot be checked by the compiler")]

use std::sync::OnceLock;

use candle_core::cuda_backend::WrapErr;
use candle_core::cuda_backend::cudarc::driver::sys::CUmemPool_attribute;
use candle_core::cuda_backend::cudarc::driver::{LaunchConfig, result};
use candle_core::cuda_backend::cudarc::nvrtc::{CompileOptions, compile_ptx_with_opts};
use candle_core::{CudaDevice, Result, bail};

pub(super) mod pass;
pub(super) mod state;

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

/// A file of kernels.
struct Unit {
    /// The name under which candle keeps the loaded kernels.
    name: String,
    source: &'static str,
    /// Constants, in the form of the compiler option `-D`.
    constants: Vec<String>,
    /// Whether the compiler may join a product and a sum, so that they are rounded only once.
    fused: bool,
    compiled: OnceLock<std::result::Result<String, String>>,
}

impl Unit {
    /// The compiled file. The toolkit's compiler (NVRTC), which candle links anyway, compiles it once per process. So
    /// the GPU, of any model, runs the same source text that tests run on the CPU.
    fn compiled(&self) -> Result<&str> {
        let compile = || {
            let options = self.constants.iter().map(|constant| format!("-D{constant}")).collect();
            let options = CompileOptions {
                fmad: Some(self.fused),
                ftz: Some(false),
                options,
                ..Default::default()
            };
            let compiled = compile_ptx_with_opts(self.source, options);
            compiled.map(|code| code.to_src()).map_err(|error| format!("{error:?}"))
        };
        match self.compiled.get_or_init(compile) {
            Ok(code) => Ok(code),
            Err(error) => bail!("the kernels of {} do not compile: {error}", self.name),
        }
    }

    /// Compiles the file and loads a kernel of it before the kernel is needed.
    fn load(&self, device: &CudaDevice, kernel: &str) -> Result<()> {
        device.get_or_load_custom_func(kernel, &self.name, self.compiled()?).map(|_| ())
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

/// A launch of `blocks` blocks with `threads` threads each.
fn blocks(blocks: usize, threads: u32) -> Result<LaunchConfig> {
    let Ok(blocks) = u32::try_from(blocks) else {
        bail!("too many blocks of threads for one launch: {blocks}")
    };
    Ok(LaunchConfig { grid_dim: (blocks, 1, 1), block_dim: (threads, 1, 1), shared_mem_bytes: 0 })
}

/// Launches a kernel on a device's stream: `launch!(device, unit, "name", grid, arguments…)`. The arguments are
/// references.
macro_rules! launch {
    ($device:expr, $unit:expr, $name:expr, $grid:expr, $($argument:expr),+ $(,)?) => {{
        let unit = $unit;
        let kernel = $device.get_or_load_custom_func($name, &unit.name, unit.compiled()?)?;
        let mut builder = kernel.builder();
        $(builder.arg($argument);)+
        // SAFETY: the arguments match the kernel's in number, order and type. The kernel reads and writes only inside
        // the slices: every use of this macro checks their lengths first. The numbers on the device that describe
        // sequences come from `Batch`, which computed them from the sequences themselves.
        unsafe { builder.launch($grid) }.w()?;
    }};
}
use launch;

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// The first GPU.
    pub(crate) fn gpu() -> candle_core::Device {
        crate::device::open(rumormill_model::objective::device::Device::Cuda(0)).expect("a GPU")
    }

    #[test]
    fn launches_are_as_wide_as_they_say() {
        assert_eq!(blocks(2, 256).unwrap().grid_dim.0, 2);
        assert!(blocks(usize::MAX, 256).is_err());
    }
}
