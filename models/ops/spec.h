// What each operation of the graph is: its settings, without data. Shapes follow PyTorch: images [N, C, H,
// W], volumes [N, C, D, H, W], sequences of tokens [N, T, C]; N is the microbatch size and fixed. A signal
// with one spatial axis is an image of one row, [N, C, 1, L].
#pragma once

#include <cstdint>
#include <variant>
#include <vector>

namespace lockstep::models {

/// One value per spatial axis: (length), (height, width) or (depth, height, width). The kernel of a
/// convolution or pooling decides how many axes it has.
using PerAxis = std::vector<std::int64_t>;

struct Conv2d {  ///< parameters: weight [out, in / groups, kernel...], bias [out] if any
  std::int64_t out_channels = 0;
  PerAxis kernel{3, 3}, stride{1, 1}, padding{0, 0}, dilation{1, 1};
  std::int64_t groups = 1;
  bool bias = true;
};
struct ConvTranspose2d {  ///< parameters: weight [in, out / groups, kernel...], bias [out] if any
  std::int64_t out_channels = 0;
  PerAxis kernel{2, 2}, stride{2, 2}, padding{0, 0}, output_padding{0, 0}, dilation{1, 1};
  std::int64_t groups = 1;
  bool bias = true;
};
/// Parameters weight, bias [C]; state running_mean, running_var [C]. Training normalises by the microbatch
/// (or, synchronised, by the sum over ranks) and writes the microbatch mean and unbiased variance to
/// Pass::statistics; the trainer updates the running values once a step: running = (1 - momentum) * running +
/// momentum * mean over microbatches.
struct BatchNorm {
  float epsilon = 1e-5f;
  float momentum = 0.1f;
  bool synchronised = false;
};
struct LayerNorm {
  float epsilon = 1e-5f;
};  ///< over the last axis; parameters weight, bias
/// x / sqrt(mean(x^2) + epsilon) over the last axis (Zhang & Sennrich, 2019); parameter weight if any.
struct RmsNorm {
  float epsilon = 1e-5f;
  bool weight = true;
};
struct Linear {  ///< over the last axis; parameters weight [out, in], bias [out] if any
  std::int64_t out_features = 0;
  bool bias = true;
};
struct Relu {};
struct LeakyRelu {
  float slope = 0.01f;
};
struct Gelu {
  bool tanh = true;
};                      ///< tanh approximation (GPT-2) or exact
struct SquaredRelu {};  ///< max(x, 0)^2 (So et al., Primer, 2021)
struct SoftCap {
  float cap = 30;
};  ///< cap * tanh(x / cap): below the cap, nearly x where x is small (Gemma 2)
struct MaxPool {
  PerAxis kernel{2, 2}, stride{2, 2}, padding{0, 0};
};
struct AveragePool {
  PerAxis kernel{2, 2}, stride{2, 2}, padding{0, 0};
  bool count_padding = true;
};
struct GlobalAveragePool {};  ///< [N, C, H, W] or [N, C, D, H, W] -> [N, C]
struct Dropout {
  float rate = 0.1f;
};  ///< mask = f(seed, "dropout:" + node name, global sample, element); kept values / (1 - rate)
struct Embedding {
  std::int64_t vocabulary = 0, width = 0;
};  ///< i32 [N, T] -> [N, T, width]; parameter weight
struct PositionEmbedding {
  std::int64_t context = 0;
};  ///< adds weight[t] to [N, T, C]; parameter weight [context, C]
/// Queries and keys on their way from a linear layer to CausalAttention, [N, T, 3C] both; values pass. Each
/// head's channels are divided by their root mean square if `normalised`. Then channels i and i + turning / 2
/// of the first `turning` turn as a pair by position * base^(-2i / turning) (Su et al., RoFormer, 2021).
struct RotaryPositions {
  std::int64_t heads = 1;
  std::int64_t turning = 0;  ///< channels of a head, an even number
  float base = 10000;
  bool normalised = false;
  float epsilon = 1e-5f;  ///< added to the mean square
};
struct CausalAttention {
  std::int64_t heads = 1;
  float dropout = 0;
};                 ///< qkv [N, T, 3C] -> [N, T, C]; q, k, v one after another
struct Add {};     ///< equal shapes
struct Concat {};  ///< along channels (axis 1)
struct ShortcutA {
  std::int64_t out_channels = 0;
  std::int64_t stride = 2;
};                  ///< subsample and zero-pad channels evenly on both sides (He et al. 2016, option A)
struct Flatten {};  ///< [N, ...] -> [N, rest]
struct Resize {
  std::int64_t scale = 2;
};  ///< bilinear, half-pixel centres (align_corners = false)
/// Tied output layer of a language model: logits = x weight^T with the Embedding's weight.
struct TiedLinear {};

/// How to read a detector's raw outputs [N, 6 + K, H, W]. A cell has the offset (y, x) of a box's centre from
/// the cell's middle, in cells; log2 of the box's height and width, in anchors; the logits of background and
/// object; and the logits of K classes.
struct BoxGrid {
  float stride = 1;       ///< pixels per cell
  float anchor = 1;       ///< in pixels
  float object_bias = 0;  ///< added to the logit of an object
};
/// Raw outputs -> f32 [N, 4 + K, H * W]: ymin, xmin, ymax, xmax in pixels, then objectness x the probability
/// of each class. It has no gradient: BoxLoss reads the raw outputs.
struct BoxDecode {
  BoxGrid grid;
};

// Losses: (prediction, target) -> per-row losses [rows] f32, a row being a sample, a token or a pixel; a row
// that does not count holds kIgnoredRow. The scalar loss is the mean over rows that count; its gradient
// starts backward.

/// [N, K], [N, T, K], [N, K, H, W] or [N, K, D, H, W]; target i32.
struct SoftmaxCrossEntropy {
  float label_smoothing = 0;
  std::int64_t ignore_index = -100;
  /// Empty, or a factor for each class's term of a row. The scalar loss then divides by the sum of the
  /// targets' weights instead of the number of rows, as PyTorch does.
  std::vector<float> class_weights = {};
};
struct MeanSquaredError {};  ///< row = sample: mean over its elements; those whose target is NaN do not count
struct SmoothL1 {
  float beta = 1;
};  ///< row = sample, likewise
/// Of logits and independent targets in [0, 1]; row = sample, likewise.
struct BinaryCrossEntropy {};
/// Of raw outputs and a target [N, rows, 5] of ymin, xmin, ymax, xmax, class; row = sample: the sum over its
/// cells (models/ops/box_cells.h). Rows of class -1 are unused. A sample that is all NaN does not count.
struct BoxLoss {
  /// True: the GIoU loss, and objectness learns the IoU, through which no gradient flows. False: smooth L1.
  bool giou = false;
  float radius = 0;  ///< in cells: cells this near to a box's centre also predict it
  float box_weight = 1;
  float background_weight = 1;  ///< of the objectness loss in cells without a box
  std::int64_t rows = 1;
  BoxGrid grid = {};  ///< GraphBuilder::loss() copies it from the BoxDecode of the prediction
};

using OpSpec = std::variant<Conv2d, ConvTranspose2d, BatchNorm, LayerNorm, RmsNorm, Linear, Relu, LeakyRelu,
                            Gelu, SquaredRelu, SoftCap, MaxPool, AveragePool, GlobalAveragePool, Dropout,
                            Embedding, PositionEmbedding, RotaryPositions, CausalAttention, Add, Concat,
                            ShortcutA, Flatten, Resize, TiedLinear, SoftmaxCrossEntropy, MeanSquaredError,
                            SmoothL1, BinaryCrossEntropy, BoxDecode, BoxLoss>;

/// "conv3d", "batch_norm", ...
[[nodiscard]] const char* op_name(const OpSpec& spec) noexcept;
/// The same for any number of spatial axes: every convolution is a "conv2d" here.
[[nodiscard]] const char* op_family(const OpSpec& spec);

}  // namespace lockstep::models
