// Attention within each of the sequences that are packed in a matrix of tokens, on a CUDA device.
//
// Each thread has one query, or LANES threads share one query, each with PART of the head's values. A thread walks
// along the keys and updates the softmax at each step (Milakov and Gimelshein 2018). So no matrix of scores is stored,
// and nothing is padded. All queries of a warp belong to one sequence. They read the same key at the same time, which
// is one memory access. Like pass.cu, the file is also plain C++ once a few names are defined.
//
// The caller defines HEAD, the number of values per head, and LANES, a power of two.

typedef unsigned int u32;
typedef unsigned long long u64;

#define WARP 32
#define ALL 0xffffffffu
#define PART (HEAD / LANES)
#define QUERIES (WARP / LANES)

// Copies PART values from `from` to `to`.
__device__ inline void load(float *to, const float *from) {
#if PART % 4 == 0
#pragma unroll
    for (int i = 0; i < PART / 4; i++) {
        float4 four = ((const float4 *)from)[i];
        to[4 * i] = four.x;
        to[4 * i + 1] = four.y;
        to[4 * i + 2] = four.z;
        to[4 * i + 3] = four.w;
    }
#else
#pragma unroll
    for (int i = 0; i < PART; i++) {
        to[i] = from[i];
    }
#endif
}

// A block of threads is one warp, and blockIdx.y is the head. `tiles` has three numbers for each blockIdx.x: the first
// token of a sequence, the sequence's length, and the first of up to QUERIES queries. A token attends to itself, to
// `before` tokens before it, and to `after` tokens after it. Both numbers are at most 2^30. Several query heads may
// share one head of keys and values.
extern "C" __global__ void __launch_bounds__(WARP)
attention(float *out, const float *q, const float *k, const float *v, const u32 *tiles, u32 heads, u32 key_heads,
          float scale, u32 before, u32 after) {
    const u32 *tile = tiles + 3 * (u64)blockIdx.x;
    u32 first = tile[0], len = tile[1], begin = tile[2];
    u32 lane = threadIdx.x % LANES, at = begin + threadIdx.x / LANES;
    u32 head = blockIdx.y, key_head = head / (heads / key_heads);
    u64 width = (u64)heads * HEAD, key_width = (u64)key_heads * HEAD;
    // A thread without a query computes the tile's first query again.
    u64 own = (first + (at < len ? at : begin)) * width + head * HEAD + lane * PART;
    u64 other = first * key_width + key_head * HEAD + lane * PART;

    float query[PART], row[PART], sum[PART];
    load(query, q + own);
#pragma unroll
    for (int i = 0; i < PART; i++) {
        query[i] *= scale;
        sum[i] = 0.0f;
    }
    // The smallest finite number. A score of minus infinity (overflow) then gets weight 0.
    float top = -3.402823466e38f, total = 0.0f;
    // The keys that at least one query of the tile attends to.
    u32 low = begin > before ? begin - before : 0;
    u32 high = begin + QUERIES + after < len ? begin + QUERIES + after : len;
    for (u32 key = low; key < high; key++) {
        load(row, k + other + key * key_width);
        float four[4] = {0.0f, 0.0f, 0.0f, 0.0f};
#pragma unroll
        for (int i = 0; i < PART; i++) {
            four[i % 4] += query[i] * row[i];
        }
        float score = (four[0] + four[1]) + (four[2] + four[3]);
#pragma unroll
        for (int far = LANES / 2; far > 0; far /= 2) {
            score += __shfl_xor_sync(ALL, score, far);
        }
        load(row, v + other + key * key_width);
        if (key > at + after || key + before < at) {
            continue;
        }
        if (score > top) {
            float keep = expf(top - score);
            total *= keep;
#pragma unroll
            for (int i = 0; i < PART; i++) {
                sum[i] *= keep;
            }
            top = score;
        }
        float weight = expf(score - top);
        total += weight;
#pragma unroll
        for (int i = 0; i < PART; i++) {
            sum[i] += weight * row[i];
        }
    }
    if (at < len) {
#pragma unroll
        for (int i = 0; i < PART; i++) {
            out[own + i] = sum[i] / total;
        }
    }
}
