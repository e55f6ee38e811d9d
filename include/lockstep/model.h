// The callbacks through which Lockstep trains a model and reads data that you implement.
//
// Callbacks run one at a time on the thread that started training, and must not throw. Their arguments are
// valid only during the call. On a GPU, arrays are in device memory unless marked "host", and work must be
// enqueued on lockstep_pass::stream.
#pragma once

#include <stddef.h>
#include <stdint.h>

#include "status.h"

#ifdef __cplusplus
extern "C" {
#endif

enum lockstep_dtype {
  LOCKSTEP_F64 = 0,
  LOCKSTEP_F32 = 1,
  LOCKSTEP_BF16 = 2,
  LOCKSTEP_F16 = 3,
  LOCKSTEP_I64 = 4,
  LOCKSTEP_I32 = 5,
  LOCKSTEP_U16 = 6,
  LOCKSTEP_U8 = 7
};

/// A dense row-major array on the host. This struct will not grow.
typedef struct lockstep_tensor {
  const char* name;
  int32_t dtype;
  int32_t ndim;
  const int64_t* shape;
  const void* data;
} lockstep_tensor;

/// One microbatch, on the host. Resume is exact if all random numbers derive from `seed` and `position`.
typedef struct lockstep_batch {
  int32_t training;        ///< 0: from the evaluation split
  int64_t size;            ///< the number of samples, at least 1; only evaluation has partial microbatches
  const int64_t* indices;  ///< of the samples in their split
  int64_t position;        ///< how many samples precede it in the run, or in the evaluation, over all ranks
  int64_t epoch;
  uint64_t seed;  ///< run.seed
  /// "input" and "target" from the HDF5 loader, with `size` rows; none with lockstep_data.
  const lockstep_tensor* tensors;
  int64_t tensor_count;
} lockstep_batch;

/// Your own dataset. Lockstep shuffles and shards the indices, and the model reads the samples.
typedef struct lockstep_data {
  size_t struct_size;
  void* self;
  int64_t training_samples, evaluation_samples;
  int64_t prefetch_depth;  ///< how many microbatches ahead prefetch() is called
  /// Optional. Announces a microbatch that will probably be needed.
  void (*prefetch)(void* self, const lockstep_batch* batch);
  /// Optional. Blocks until a microbatch is read; the log counts this as waiting for data. Report read errors
  /// from forward(), which must also accept microbatches that were not announced.
  void (*wait)(void* self, const lockstep_batch* batch);
} lockstep_data;

enum lockstep_parameter_flag {
  LOCKSTEP_NO_DECAY = 1,  ///< exempt from weight decay, like a bias
  LOCKSTEP_MATRIX = 2,    ///< the weight of a hidden layer, which Muon orthogonalises
  LOCKSTEP_FROZEN = 4     ///< saved in checkpoints, but neither trained nor sent
};

/// An f32 parameter or buffer. This struct will not grow.
typedef struct lockstep_parameter {
  const char* name;
  const int64_t* shape;
  int32_t ndim;
  uint32_t flags;
  /// For a buffer: each step moves it by this fraction towards the mean of the microbatches' statistics.
  float momentum;
} lockstep_parameter;

/// What a model is built for.
typedef struct lockstep_task {
  int64_t microbatch;
  uint64_t seed;
  int32_t gpu;  ///< the CUDA device, or -1 for the CPU
  int32_t threads;
  const char* precision;  ///< "f32", "tf32", "bf16" or "f16"
  int64_t classes;        ///< of the HDF5 dataset; otherwise 0
  /// Microbatches that are the same on all ranks, from which to take shapes.
  const lockstep_batch* const* examples;
  int64_t example_count;
  /// Whether optimizer.rates freezes a parameter.
  int (*is_frozen)(const struct lockstep_task* task, const char* name);
  const void* internal;
} lockstep_task;

/// Must be the same on all ranks. Its arrays and strings must stay valid until the next callback.
typedef struct lockstep_model_spec {
  const char* name;
  const lockstep_parameter* parameters;  ///< in the order in which backward completes their gradients
  int64_t parameter_count;
  const lockstep_parameter* buffers;  ///< such as running statistics
  int64_t buffer_count;
  const char* const* metrics;  ///< the names of the means that evaluation reports in addition to the loss
  int64_t metric_count;
  int32_t counts_labels;  ///< nonzero if forward() sets lockstep_pass::count
  int32_t reports_usage;  ///< nonzero if backward() sets lockstep_pass::used
  /// To use the built-in metrics on HDF5 data, give the output shape of a full microbatch and implement
  /// read(). The loss must then be the mean over the unmasked targets.
  const int64_t* output_shape;
  int32_t output_ndim;
  int64_t other_parameters;  ///< for the log: frozen elements that the model stores itself
} lockstep_model_spec;

enum lockstep_mode {
  LOCKSTEP_TRAIN = 0,
  LOCKSTEP_EVALUATE = 1,
  LOCKSTEP_COUNT = 2  ///< like LOCKSTEP_TRAIN, but only `count` is needed
};

/// The arrays of one call. Lockstep owns them, and their addresses change between calls.
typedef struct lockstep_pass {
  int32_t mode;
  int32_t accumulate;  ///< nonzero: add to gradients and statistics; zero: overwrite them
  int32_t leading;     ///< nonzero for exactly one microbatch of each step, over all ranks
  const lockstep_batch* batch;
  /// Host tables in the order of the spec. The gradient of a frozen parameter is NULL.
  float* const* parameters;
  float* const* gradients;
  /// Likewise; each table points into one allocation, in ascending order. Only LOCKSTEP_TRAIN has statistics.
  float* const* buffers;
  float* const* statistics;
  float* loss;      ///< forward() writes the mean loss, or 0 if the count is 0
  double* count;    ///< host: the denominator of that mean, such as tokens; preset to the number of samples
  double* metrics;  ///< host, for LOCKSTEP_EVALUATE: a sum and a count per metric; preset to 0
  const float* scale;  ///< backward() computes the gradient of *scale times the mean loss
  /// Host, per parameter, preset to 1. The optimizer skips a parameter that is 0 in all microbatches of a
  /// step.
  uint8_t* used;
  void* stream;  ///< a cudaStream_t, or NULL on the CPU
  /// backward() may report that the first `count` gradients are final. Their all-reduce then overlaps the
  /// rest of it.
  void (*ready)(const struct lockstep_pass* pass, int64_t count);
  void* internal;
} lockstep_pass;

/// Callbacks return LOCKSTEP_OK or lockstep_fail(). If one fails on any rank, the finished steps are saved
/// and training returns that error on all ranks.
typedef struct lockstep_model {
  size_t struct_size;
  void* self;
  int (*describe)(void* self, const lockstep_task* task, lockstep_model_spec* spec);
  /// Writes the initial parameters and buffers, and blocks until that is done. Rank 0's are used.
  int (*initialise)(void* self, const lockstep_pass* pass);
  int (*forward)(void* self, const lockstep_pass* pass);
  /// Follows most forward() calls in training. Writes all gradients, with zeros for unused parameters.
  /// The batch has no tensors.
  int (*backward)(void* self, const lockstep_pass* pass);
  /// Optional. Copies the last forward pass's output, or its loss per class label (per sample for
  /// regression), to whichever host array is not NULL.
  int (*read)(void* self, float* output, float* losses);
  /// Optional. The last call after a successful describe(); the arrays of earlier passes are already freed.
  void (*release)(void* self);
} lockstep_model;

/// Calls `visit` with each floating-point tensor, as f32, of a run directory (its last checkpoint), a
/// checkpoint or a weight file. Stops at the first error.
int lockstep_read_weights(const char* path, int (*visit)(void* self, const lockstep_tensor* tensor),
                          void* self);

#ifdef __cplusplus
}
#endif
