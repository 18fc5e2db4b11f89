//! Files of kernels: how they are compiled and launched.

use std::sync::OnceLock;

use candle_core::cuda_backend::cudarc::driver::LaunchConfig;
use candle_core::cuda_backend::cudarc::nvrtc::{CompileOptions, compile_ptx_with_opts};
use candle_core::{CudaDevice, Result, bail};

/// A file of kernels.
pub(super) struct Unit {
    /// The name under which candle keeps the loaded kernels.
    pub(super) name: String,
    pub(super) source: &'static str,
    /// Constants, in the form of the compiler option `-D`.
    pub(super) constants: Vec<String>,
    /// Whether the compiler may join a product and a sum, so that they are rounded only once.
    pub(super) fused: bool,
    pub(super) compiled: OnceLock<std::result::Result<String, String>>,
}

impl Unit {
    /// The compiled file. The toolkit's compiler (NVRTC), which candle links anyway, compiles it once per process. So
    /// the GPU, of any model, runs the same source text that tests run on the CPU.
    pub(super) fn compiled(&self) -> Result<&str> {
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
    pub(super) fn load(&self, device: &CudaDevice, kernel: &str) -> Result<()> {
        device.get_or_load_custom_func(kernel, &self.name, self.compiled()?).map(|_| ())
    }
}

/// A launch of `blocks` blocks with `threads` threads each.
pub(super) fn blocks(blocks: usize, threads: u32) -> Result<LaunchConfig> {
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
pub(super) use launch;
