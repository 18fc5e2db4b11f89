// Directions on a CUDA device: the signs of src/model/direction.rs and their use in src/model/params.rs, bit for bit.
//
// Parameters are counted over all tensors. Their signs lie in ChaCha blocks of 512. Each thread has one word of one
// block: 32 parameters that are 16 apart. So 16 neighboring threads read and write neighboring values. Each of the 16
// threads computes the whole block. This takes a dozen integer operations per parameter, which is less time than the
// memory needs, and no thread waits for another. So the file is also plain C++ once a few names are defined, and
// tests/models/device.rs runs it on the CPU.
//
// The file is compiled at run time for the GPU in use. Each intrinsic with _rn rounds once. For a * b + c, the
// compiler could round only once for both operations.

typedef unsigned int u32;
typedef unsigned long long u64;

// A page: the key of its signs, its place among the pages that share the parameters, and the number of these pages.
struct Key {
    u32 words[8];
    u32 number;
    u32 pages;
};

// Number of threads in a block. The caller's launches must use the same number.
#define THREADS 256

// Number of parameters after which the rows of a page and the changes of an update repeat.
#define PERIOD 4096

// A tensor. Its parameters are those from `begin` up to `end`. `out` is the place of the first one in the view. `unit`
// is the index of the tensor's unit in the tables of changes. `lsb` is the unit of its values. `scale` is the size of a
// direction's entries.
struct Part {
    u64 begin;
    u64 end;
    u64 out;
    u32 unit;
    float lsb;
    float scale;
    u32 unused;
};

// The work of a thread: one word of one ChaCha block.
struct Place {
    u64 block;
    u32 lane;
    // The first parameter of the thread. There are `rows` parameters, 16 apart.
    u64 first;
    int rows;
    // The tensor of the first parameter. The tensors of the other parameters follow it.
    const Part *part;
};

// Number of the thread's parameters that lie before `end`.
__device__ inline int rows_below(u64 end, u64 first) {
    u64 rows = first < end ? (end - first + 15) / 16 : 0;
    return rows < 32 ? (int)rows : 32;
}

__device__ inline Place place(const Part *parts, u32 count) {
    u64 thread = (u64)blockIdx.x * blockDim.x + threadIdx.x;
    Place place;
    place.block = thread / 16;
    place.lane = (u32)(thread % 16);
    place.first = 512 * place.block + place.lane;
    place.rows = rows_below(parts[count - 1].end, place.first);
    // Finds the first tensor that ends after the first parameter. If the first parameter is beyond the last tensor,
    // there is no such tensor, and `rows` is 0.
    u32 low = 0, high = count;
    while (low < high) {
        u32 middle = low + (high - low) / 2;
        if (parts[middle].end <= place.first) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    place.part = parts + low;
    return place;
}

__device__ inline u32 rotate_left(u32 x, int bits) {
    return (x << bits) | (x >> (32 - bits));
}

__device__ inline void quarter_round(u32 &a, u32 &b, u32 &c, u32 &d) {
    a += b;
    d = rotate_left(d ^ a, 16);
    c += d;
    b = rotate_left(b ^ c, 12);
    a += b;
    d = rotate_left(d ^ a, 8);
    c += d;
    b = rotate_left(b ^ c, 7);
}

// Word `lane` of a block of ChaCha8 with a 64-bit counter and a nonce of zero. The highest bit is the first parameter's
// sign.
__device__ inline u32 sign_word(const u32 *key, u64 block, u32 lane) {
    u32 input[16] = {
        0x61707865u, 0x3320646eu, 0x79622d32u, 0x6b206574u,
        key[0], key[1], key[2], key[3], key[4], key[5], key[6], key[7],
        (u32)block, (u32)(block >> 32), 0, 0,
    };
    u32 x[16];
#pragma unroll
    for (int i = 0; i < 16; i++) {
        x[i] = input[i];
    }
#pragma unroll
    for (int round = 0; round < 4; round++) {
        quarter_round(x[0], x[4], x[8], x[12]);
        quarter_round(x[1], x[5], x[9], x[13]);
        quarter_round(x[2], x[6], x[10], x[14]);
        quarter_round(x[3], x[7], x[11], x[15]);
        quarter_round(x[0], x[5], x[10], x[15]);
        quarter_round(x[1], x[6], x[11], x[12]);
        quarter_round(x[2], x[7], x[8], x[13]);
        quarter_round(x[3], x[4], x[9], x[14]);
    }
    // The word is selected by comparing. An index that is known only at run time would move the array from registers to
    // memory.
    u32 word = 0;
#pragma unroll
    for (int i = 0; i < 16; i++) {
        word = (u32)i == lane ? x[i] + input[i] : word;
    }
    return word;
}

// Whether a page moves the parameters of a thread. They all lie in one period.
__device__ inline bool moves(const Key &key, u64 first) {
    return key.pages <= 1 || (first / PERIOD) % key.pages == key.number;
}

// A thread handles the tensors of its parameters one after the other. Most threads have only one tensor. A tensor that
// lies between two parameters of a thread has no rows there. In the formulas below, i is the index of a parameter over
// all tensors, and view[i] is its place in the view.

// view[i] = lsb * values[i]
extern "C" __global__ void __launch_bounds__(THREADS)
write_view(float *__restrict__ view, const int *__restrict__ values, const Part *__restrict__ parts, u32 count) {
    Place at = place(parts, count);
    values += at.first;
    for (int row = 0; row < at.rows;) {
        Part part = *at.part++;
        u64 out = part.out + at.first - part.begin;
        for (int end = rows_below(part.end, at.first); row < end; row++) {
            view[out + 16 * row] = __fmul_rn(__int2float_rn(values[16 * row]), part.lsb);
        }
    }
}

// view[i] = lsb * values[i] + step * scale * direction[i], where the direction is row `walsh` of a page
extern "C" __global__ void __launch_bounds__(THREADS)
write_end(float *__restrict__ view, const int *__restrict__ values, const Part *__restrict__ parts, u32 count, Key key,
          u32 walsh, float step) {
    Place at = place(parts, count);
    u32 word = sign_word(key.words, at.block, at.lane);
    values += at.first;
    for (int row = 0; row < at.rows;) {
        Part part = *at.part++;
        u64 out = part.out + at.first - part.begin;
        u32 bits = __float_as_uint(moves(key, at.first) ? __fmul_rn(step, part.scale) : 0.0f);
        for (int end = rows_below(part.end, at.first); row < end; row++) {
            // The Walsh row flips the sign if it has an odd number of bits in common with the index. The row's number
            // is below PERIOD, so only i mod PERIOD matters.
            u32 common = (u32)__popc(walsh & ((u32)at.first + 16 * row));
            u32 sign = ((word << row) ^ (common << 31)) & 0x80000000u;
            float weight = __fmul_rn(__int2float_rn(values[16 * row]), part.lsb);
            view[out + 16 * row] = __fadd_rn(weight, __uint_as_float(bits ^ sign));
        }
    }
}

// values[i] += sign[i] * changes[unit][i mod PERIOD], modulo 2^32
extern "C" __global__ void __launch_bounds__(THREADS)
add_changes(int *__restrict__ values, const Part *__restrict__ parts, u32 count, Key key,
            const int *__restrict__ changes) {
    Place at = place(parts, count);
    if (!moves(key, at.first)) {
        return;
    }
    u32 word = sign_word(key.words, at.block, at.lane);
    values += at.first;
    changes += at.first % PERIOD;
    for (int row = 0; row < at.rows;) {
        Part part = *at.part++;
        const int *own = changes + (u64)PERIOD * part.unit;
        for (int end = rows_below(part.end, at.first); row < end; row++) {
            // All ones if the sign is minus: x ^ -1 is -x - 1.
            u32 minus = 0u - ((word << row) >> 31);
            values[16 * row] = (int)((u32)values[16 * row] + (((u32)own[16 * row] ^ minus) - minus));
        }
    }
}
