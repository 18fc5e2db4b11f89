"""Writes a GGUF model again with random matrices in IQ4_NL, and with the same values as the gguf package reads them."""

import subprocess
import sys

import numpy as np
from gguf import GGMLQuantizationType, GGUFReader, GGUFWriter
from gguf.quants import dequantize
from safetensors.numpy import load_file

program, original = sys.argv[1], GGUFReader(sys.argv[2])
with open("text.txt", "w") as text:
    text.writelines(f"Before we proceed any further, hear me speak {line}.\n" for line in range(60))


def exported(name, is_packed):
    random, writer = np.random.default_rng(1), GGUFWriter(f"{name}.gguf", "llama")
    for key, field in original.fields.items():
        if key != "general.architecture" and not key.startswith("GGUF."):
            writer.add_key_value(key, field.contents(), *field.types)
    for tensor in original.tensors:
        if len(tensor.shape) == 1:
            writer.add_tensor(tensor.name, tensor.data)
            continue
        width, rows = map(int, tensor.shape)
        blocks = random.integers(0, 256, (rows * width // 32, 18), np.uint8)
        blocks[:, :2] = random.uniform(-0.005, 0.005, (len(blocks), 1)).astype(np.float16).view(np.uint8)
        packed = blocks.reshape(rows, -1)
        if is_packed:
            writer.add_tensor(tensor.name, packed, raw_dtype=GGMLQuantizationType.IQ4_NL)
        else:
            writer.add_tensor(tensor.name, dequantize(packed, GGMLQuantizationType.IQ4_NL))
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()
    flags = f"--weights {name}.gguf --data text.txt --tokens 16 --train model.norm.weight --export {name}"
    subprocess.run([program, *f"local --no-page --nodes 1 --rounds 2 {flags}".split()], check=True)
    return load_file(f"{name}/model.safetensors")


ours, theirs = exported("packed", True), exported("wide", False)
matrices = [name for name, values in theirs.items() if values.ndim == 2]
assert len(matrices) == 15, matrices
for name in matrices:
    np.testing.assert_array_equal(ours[name], theirs[name], name)
