// GPT-2 (Radford et al., 2019): pre-norm transformer decoder, tanh GELU, learned positions, output tied to
// the token embedding. Names are Hugging Face's; its files store the four matrices of a block transposed
// (Conv1D). Initial values as published: N(0, 0.02), projections into the residual stream scaled by
// 1 / sqrt(2 * layers). Settings exchange its parts for those of later transformers.
#include <spdlog/fmt/fmt.h>

#include <array>
#include <cmath>
#include <span>

#include "core/error.h"
#include "models/zoo/blocks.h"
#include "models/zoo/rows.h"

namespace lockstep::models {
namespace {

constexpr Setting kGpt2Settings[] = {
    {"size", SettingType::text, "custom", "published GPT-2 model size; the settings below override it",
     "custom|124M|355M|774M|1558M"},
    {"layers", SettingType::integer, "4", "number of transformer blocks", "[1,inf)"},
    {"heads", SettingType::integer, "4", "number of attention heads", "[1,inf)"},
    {"width", SettingType::integer, "128", "embedding dimension (hidden size)", "[1,inf)"},
    {"context", SettingType::integer, "0",
     "context length in tokens; 0: the sample length (1024 for published sizes)", "[0,inf)"},
    {"dropout", SettingType::real, "0.1",
     "dropout probability for embeddings, attention and residual branches", "[0,1)"},
    {"norm", SettingType::text, "layer_norm",
     "normalisation layer: LayerNorm, or RMSNorm with or without a learned weight",
     "layer_norm|rms_norm|unweighted_rms_norm"},
    {"positions", SettingType::text, "learned",
     "position encoding: learned embeddings, or rotary embeddings (RoPE) on queries and keys",
     "learned|rotary"},
    {"rotary_share", SettingType::real, "1", "fraction of each head's dimensions that RoPE rotates", "(0,1]"},
    {"rotary_base", SettingType::real, "10000",
     "RoPE base (theta): frequencies range from 1 to about 1 / base radians per position", "(0,inf)"},
    {"normalised_qk", SettingType::boolean, "false",
     "QK norm: apply RMS normalisation to the queries and keys of each head"},
    {"activation", SettingType::text, "gelu", "activation function of the feed-forward (MLP) blocks",
     "gelu|squared_relu"},
    {"zero_projections", SettingType::boolean, "false",
     "initialise the projections into the residual stream to zero"},
    {"logit_cap", SettingType::real, "0",
     "logit soft-capping: logits x become cap * tanh(x / cap); 0: disabled", "[0,inf)"},
    {"tied", SettingType::boolean, "true",
     "tie the output layer's weight to the token embedding; false: a separate weight, initialised from N(0, "
     "0.02)"},
};

struct Size {
  std::string_view name;
  std::int64_t layers, heads, width;
};
constexpr std::array<Size, 4> kSizes{
    {{"124M", 12, 12, 768}, {"355M", 24, 16, 1024}, {"774M", 36, 20, 1280}, {"1558M", 48, 25, 1600}}};
constexpr std::int64_t kPublishedContext = 1024;
constexpr float kDeviation = 0.02f;

class Gpt2 final : public Model {
 public:
  explicit Gpt2(const Options& options)
      : layers_(options.integer("layers")),
        heads_(options.integer("heads")),
        width_(options.integer("width")),
        context_(options.integer("context")),
        dropout_(options.real("dropout")),
        norm_(options.text("norm")),
        squared_relu_(options.text("activation") == "squared_relu"),
        zero_projections_(options.boolean("zero_projections")),
        tied_(options.boolean("tied")),
        logit_cap_(static_cast<float>(options.real("logit_cap"))) {
    for (const Size& size : kSizes) {
      if (size.name != options.text("size")) continue;
      if (!options.given("layers")) layers_ = size.layers;
      if (!options.given("heads")) heads_ = size.heads;
      if (!options.given("width")) width_ = size.width;
      if (!options.given("context")) context_ = kPublishedContext;
    }
    if (width_ % heads_ != 0) {
      throw Error(
          Fault::config,
          fmt::format("{} is {}, which is not divisible by {} heads", options.where("width"), width_, heads_),
          "make the width a multiple of the number of heads");
    }
    rotary_ = rotary(options);
  }

  void build(GraphBuilder& builder, const Task& task) const override {
    if (task.input.rank() != 1 || task.input_dtype != Dtype::i32 || task.classes <= 0 ||
        task.target != task.input) {
      throw Error(Fault::config,
                  fmt::format("model 'gpt2' expects tokens [T] with next-token targets, but the dataset has "
                              "inputs of shape {} and dtype {}, and targets of shape {} with {} classes",
                              task.input.text(), name_of(task.input_dtype), task.target.text(), task.classes),
                  "import text with 'lockstep data import text'");
    }
    int x = builder.input(task.input, task.input_dtype);
    x = builder.embedding(x, kTokens, {.vocabulary = task.classes, .width = width_},
                          Init::normal(kDeviation));
    const std::int64_t positions = context_ > 0 ? context_ : task.input[0];
    if (rotary_.turning == 0)
      x = builder.position_embedding(x, "transformer.wpe", {positions}, Init::normal(kDeviation));
    x = dropout(builder, x, dropout_, "transformer.drop");
    for (std::int64_t i = 0; i < layers_; ++i) x = block(builder, x, fmt::format("transformer.h.{}", i));
    x = output(builder, norm(builder, x, "transformer.ln_f"), task.classes);
    builder.predict(logit_cap_ > 0 ? builder.apply(SoftCap{logit_cap_}, {x}, "logit_cap") : x);
  }

  [[nodiscard]] std::vector<ForeignName> foreign_names() const override {
    std::vector<ForeignName> names;
    // Published files leave out the prefix; files saved from the language-model class have it.
    const auto both = [&](const std::string& name, bool transposed) {
      names.push_back({"transformer." + name, "transformer." + name, transposed});
      names.push_back({"transformer." + name, name, transposed});
    };
    both("wte.weight", false);
    names.push_back({tied_ ? std::string(kTokens) + ".weight" : "lm_head.weight", "lm_head.weight", false});
    for (auto& table : names) table.length_setting = "data.classes";
    both("wpe.weight", false);
    for (auto& table : std::span(names).last(2)) table.length_setting = "model.gpt2.context";
    for (std::int64_t i = 0; i < layers_; ++i) {
      for (const char* matrix : {"attn.c_attn", "attn.c_proj", "mlp.c_fc", "mlp.c_proj"}) {
        both(fmt::format("h.{}.{}.weight", i, matrix), true);
        both(fmt::format("h.{}.{}.bias", i, matrix), false);
      }
      for (const char* norm : {"ln_1.weight", "ln_1.bias", "ln_2.weight", "ln_2.bias"}) {
        both(fmt::format("h.{}.{}", i, norm), false);
      }
    }
    both("ln_f.weight", false);
    both("ln_f.bias", false);
    return names;
  }
  /// The causal masks that Hugging Face keeps beside the weights.
  [[nodiscard]] std::vector<std::string> ignored_endings() const override {
    return {".attn.bias", ".attn.masked_bias"};
  }
  [[nodiscard]] std::vector<ForeignFact> foreign_facts() const override {
    std::vector<ForeignFact> facts{{"n_head", {fmt::format("{}", heads_)}, "model.gpt2.heads"}};
    // Four names of the tanh approximation.
    facts.push_back({"activation_function", {"gelu_new", "gelu_pytorch_tanh", "gelu_fast", "gelu_accurate"}});
    if (squared_relu_) facts.back().values = {"relu2"};
    if (norm_ == "layer_norm") facts.push_back({"layer_norm_epsilon", {"1e-05"}});
    facts.push_back({"scale_attn_weights", {"true"}});
    facts.push_back({"scale_attn_by_inverse_layer_idx", {"false"}});
    return facts;
  }

 private:
  static constexpr const char* kTokens = "transformer.wte";

  /// What happens to queries and keys before attention.
  [[nodiscard]] RotaryPositions rotary(const Options& options) const {
    RotaryPositions spec{.heads = heads_,
                         .base = static_cast<float>(options.real("rotary_base")),
                         .normalised = options.boolean("normalised_qk")};
    if (options.text("positions") != "rotary") return spec;
    const std::int64_t depth = width_ / heads_;
    spec.turning = 2 * std::llround(options.real("rotary_share") * static_cast<double>(depth) / 2);
    if (spec.turning > 0 && spec.turning <= depth) return spec;
    throw Error(Fault::config,
                fmt::format("{}: no pair of a head's {} dimensions would be rotated",
                            options.where("rotary_share"), depth),
                "increase model.gpt2.rotary_share, or use fewer heads");
  }

  int norm(GraphBuilder& builder, int x, const std::string& name) const {
    if (norm_ == "layer_norm") return builder.layer_norm(x, name);
    return builder.rms_norm(x, name, {.weight = norm_ == "rms_norm"});
  }
  int output(GraphBuilder& builder, int x, std::int64_t classes) const {
    if (tied_) return builder.tied_linear(x, "lm_head", kTokens);
    return builder.linear(x, "lm_head", {.out_features = classes, .bias = false}, Init::normal(kDeviation));
  }

  int block(GraphBuilder& builder, int x, const std::string& name) const {
    const float scale = std::sqrt(2.f * static_cast<float>(layers_));
    const Init usual = Init::normal(kDeviation);
    const Init into_residual = zero_projections_ ? Init::constant(0) : Init::normal(kDeviation / scale);
    const auto matrix = [&](int from, const char* part, std::int64_t features, Init weight) {
      return builder.linear(from, name + part, Linear{.out_features = features}, weight);
    };
    int y = norm(builder, x, name + ".ln_1");
    y = matrix(y, ".attn.c_attn", 3 * width_, usual);
    if (rotary_.turning > 0 || rotary_.normalised) y = builder.apply(rotary_, {y}, name + ".attn.rotary");
    y = builder.apply(CausalAttention{.heads = heads_, .dropout = static_cast<float>(dropout_)}, {y},
                      name + ".attn");
    y = matrix(y, ".attn.c_proj", width_, into_residual);
    y = dropout(builder, y, dropout_, name + ".attn.resid_dropout");
    x = builder.apply(Add{}, {x, y}, name + ".attn.add");
    y = norm(builder, x, name + ".ln_2");
    y = matrix(y, ".mlp.c_fc", 4 * width_, usual);
    y = builder.apply(squared_relu_ ? OpSpec{SquaredRelu{}} : OpSpec{Gelu{.tanh = true}}, {y},
                      name + ".mlp.act");
    y = matrix(y, ".mlp.c_proj", width_, into_residual);
    y = dropout(builder, y, dropout_, name + ".mlp.dropout");
    return builder.apply(Add{}, {x, y}, name + ".mlp.add");
  }

  std::int64_t layers_, heads_, width_, context_;
  double dropout_;
  std::string norm_;
  bool squared_relu_, zero_projections_, tied_;
  float logit_cap_;
  RotaryPositions rotary_;
};

}  // namespace

const Registry<Model>::Row kGpt2ModelRow{"gpt2", "decoder-only transformer: GPT-2, 124M to 1558M or any size",
                                         kGpt2Settings, Registry<Model>::construct<Gpt2>};

}  // namespace lockstep::models
