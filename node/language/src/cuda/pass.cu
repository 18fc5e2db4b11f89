// The operations between the matrix products of a forward pass on a CUDA device. They do what node/language/src/kernel.rs
// does in host memory, but with the library's exponential and error function.
//
// Matrices are stored row by row. If the values of a row depend on each other, a warp of 32 threads shares the row and
// adds up with shuffles. The threads of a block never wait for each other. So the file is also plain C++ once a few
// names are defined, and tests/models/device.rs runs it on the CPU.

typedef unsigned int u32;
typedef unsigned long long u64;

// Number of threads in a block. The caller's launches must use the same number. If a warp has a row, a block has as
// many rows as warps.
#define THREADS 256
#define ALL 0xffffffffu
#ifndef INFINITY
#define INFINITY __uint_as_float(0x7f800000u)
#define NAN __uint_as_float(0x7fffffffu)
#endif

__device__ inline float sum_of_warp(float x) {
    for (int far = 16; far > 0; far /= 2) {
        x += __shfl_xor_sync(ALL, x, far);
    }
    return x;
}

__device__ inline u32 warp_row() {
    return blockIdx.x * (THREADS / 32) + threadIdx.x / 32;
}

// x += bias, row by row
extern "C" __global__ void __launch_bounds__(THREADS)
add_bias(float *x, const float *bias, u32 width) {
    x += (u64)blockIdx.x * width;
    for (u32 at = threadIdx.x; at < width; at += THREADS) {
        x[at] += bias[at];
    }
}

// x += bias + other
extern "C" __global__ void __launch_bounds__(THREADS)
add_bias_and(float *x, const float *bias, const float *other, u32 width) {
    x += (u64)blockIdx.x * width;
    other += (u64)blockIdx.x * width;
    for (u32 at = threadIdx.x; at < width; at += THREADS) {
        x[at] += bias[at] + other[at];
    }
}

// x += other
extern "C" __global__ void __launch_bounds__(THREADS)
add(float *x, const float *other, u32 width) {
    x += (u64)blockIdx.x * width;
    other += (u64)blockIdx.x * width;
    for (u32 at = threadIdx.x; at < width; at += THREADS) {
        x[at] += other[at];
    }
}

// x = activation(x + bias). The activation is 0 for GELU, 1 for GELU with a hyperbolic tangent, 2 for ReLU.
extern "C" __global__ void __launch_bounds__(THREADS)
bias_activation(float *x, const float *bias, u32 width, u32 activation) {
    x += (u64)blockIdx.x * width;
    for (u32 at = threadIdx.x; at < width; at += THREADS) {
        float value = x[at] + bias[at];
        if (activation == 0) {
            value = 0.5f * value * (1.0f + erff(value * 0.70710678f));
        } else if (activation == 1) {
            float inner = 0.7978846f * (value + 0.044715f * value * value * value);
            value = 0.5f * value * (1.0f + tanhf(inner));
        } else {
            // Not fmaxf, which would turn a NaN into a number.
            value = value < 0.0f ? 0.0f : value;
        }
        x[at] = value;
    }
}

// x = gelu(x) * other
extern "C" __global__ void __launch_bounds__(THREADS)
gelu_times(float *x, const float *other, u32 width) {
    x += (u64)blockIdx.x * width;
    other += (u64)blockIdx.x * width;
    for (u32 at = threadIdx.x; at < width; at += THREADS) {
        x[at] = 0.5f * x[at] * (1.0f + erff(x[at] * 0.70710678f)) * other[at];
    }
}

// x = silu(x) * other
extern "C" __global__ void __launch_bounds__(THREADS)
silu_times(float *x, const float *other, u32 width) {
    x += (u64)blockIdx.x * width;
    other += (u64)blockIdx.x * width;
    for (u32 at = threadIdx.x; at < width; at += THREADS) {
        x[at] = x[at] / (1.0f + expf(-x[at])) * other[at];
    }
}

// Layer normalization of every row. Each warp has one row.
extern "C" __global__ void __launch_bounds__(THREADS)
layer_norm(float *x, const float *weight, const float *bias, u32 rows, u32 width, float epsilon) {
    u32 row = warp_row(), lane = threadIdx.x % 32;
    if (row >= rows) {
        return;
    }
    x += (u64)row * width;
    float sum = 0.0f;
    for (u32 at = lane; at < width; at += 32) {
        sum += x[at];
    }
    float mean = sum_of_warp(sum) / (float)width;
    float squares = 0.0f;
    for (u32 at = lane; at < width; at += 32) {
        float value = x[at] - mean;
        squares += value * value;
    }
    float scale = 1.0f / sqrtf(sum_of_warp(squares) / (float)width + epsilon);
    for (u32 at = lane; at < width; at += 32) {
        x[at] = (x[at] - mean) * scale * weight[at] + bias[at];
    }
}

// Root-mean-square normalization of every row of x, written to out. Each warp has one row.
extern "C" __global__ void __launch_bounds__(THREADS)
rms_norm(float *out, const float *x, const float *weight, u32 rows, u32 width, float epsilon) {
    u32 row = warp_row(), lane = threadIdx.x % 32;
    if (row >= rows) {
        return;
    }
    x += (u64)row * width;
    out += (u64)row * width;
    float squares = 0.0f;
    for (u32 at = lane; at < width; at += 32) {
        squares += x[at] * x[at];
    }
    float scale = 1.0f / sqrtf(sum_of_warp(squares) / (float)width + epsilon);
    for (u32 at = lane; at < width; at += 32) {
        out[at] = x[at] * scale * weight[at];
    }
}

// Rotates pairs of a head's values by the angles of the row's position. The values of a pair are half a head apart.
extern "C" __global__ void __launch_bounds__(THREADS)
rotate(float *x, const u32 *positions, const float *cosines, const float *sines, u32 width, u32 half) {
    x += (u64)blockIdx.x * width;
    cosines += (u64)positions[blockIdx.x] * half;
    sines += (u64)positions[blockIdx.x] * half;
    for (u32 at = threadIdx.x; at < width / 2; at += THREADS) {
        u32 angle = at % half;
        float *pair = x + at / half * 2 * half + angle;
        float a = pair[0], b = pair[half];
        pair[0] = a * cosines[angle] - b * sines[angle];
        pair[half] = b * cosines[angle] + a * sines[angle];
    }
}

// For every row of logits, the negative logarithm of the target's probability, and 1 if the target is the most likely
// class, else 0. Each warp has one row. The loss is NaN if a value of the row is not finite or if the target is outside
// the row.
extern "C" __global__ void __launch_bounds__(THREADS)
cross_entropy(float *out, const float *logits, const u32 *targets, u32 rows, u32 width) {
    u32 row = warp_row(), lane = threadIdx.x % 32;
    if (row >= rows) {
        return;
    }
    logits += (u64)row * width;
    u32 target = targets[row];
    // `top` is the largest value, and `best` its first place. `none` becomes NaN if a value is not finite.
    float top = -INFINITY, none = 0.0f;
    u32 best = width;
    for (u32 at = lane; at < width; at += 32) {
        float value = logits[at];
        none += value * 0.0f;
        if (value > top) {
            top = value;
            best = at;
        }
    }
    for (int far = 16; far > 0; far /= 2) {
        float other = __shfl_xor_sync(ALL, top, far);
        u32 other_best = __shfl_xor_sync(ALL, best, far);
        if (other > top || (other == top && other_best < best)) {
            top = other;
            best = other_best;
        }
    }
    float sum = 0.0f;
    for (u32 at = lane; at < width; at += 32) {
        sum += expf(logits[at] - top);
    }
    sum = sum_of_warp(sum);
    none = sum_of_warp(none);
    if (lane == 0) {
        float own = target < width ? logits[target] : NAN;
        out[2 * (u64)row] = logf(sum) + (top - own) + none;
        out[2 * (u64)row + 1] = best == target ? 1.0f : 0.0f;
    }
}

// Means of some rows, scaled to length sqrt(width). Each warp has one mean. `ends` holds the first row of each mean and
// the row after its last one.
extern "C" __global__ void __launch_bounds__(THREADS)
pool(float *out, const float *x, const u32 *ends, u32 means, u32 width) {
    u32 mean = warp_row(), lane = threadIdx.x % 32;
    if (mean >= means) {
        return;
    }
    out += (u64)mean * width;
    u32 first = ends[2 * mean], end = ends[2 * mean + 1];
    float squares = 0.0f;
    for (u32 at = lane; at < width; at += 32) {
        float sum = 0.0f;
        for (u32 row = first; row < end; row++) {
            sum += x[(u64)row * width + at];
        }
        squares += sum * sum;
        out[at] = sum;
    }
    float length = sqrtf(sum_of_warp(squares));
    // Not fmaxf, which would turn a NaN into a number.
    float scale = sqrtf((float)width) / (length < 1.17549435e-38f ? 1.17549435e-38f : length);
    for (u32 at = lane; at < width; at += 32) {
        out[at] *= scale;
    }
}
