// A model that a recipe describes as a list of layers, each a line such as "conv 32 kernel=5". Layers are
// numbered from 0 and their slots named like those of PyTorch's nn.Sequential, so it loads the exports.
#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <array>
#include <sstream>

#include "core/error.h"
#include "core/excerpt.h"
#include "models/zoo/blocks.h"
#include "models/zoo/rows.h"

namespace lockstep::models {
namespace {

constexpr Setting kLayersSettings[] = {
    {"list", SettingType::texts, "[]",
     "layers from first to last, such as [conv 32, norm, relu, max_pool, flatten, linear]"},
    kSynchronisedNorm,
};

/// Where a layer is added, and what it must know of its surroundings.
struct Place {
  GraphBuilder& builder;
  int x;
  std::string name;      ///< of its slots
  Options options;       ///< the words behind the layer's name
  std::int64_t outputs;  ///< what the data set asks for: classes, channels or numbers
  bool first;            ///< it gets the samples
  bool before_norm;      ///< the next layer is a norm
  BatchNorm norm;
  const Space& space;

  [[nodiscard]] std::int64_t width(std::string_view key) const {
    return options.given(key) ? options.integer(key) : outputs;
  }
  /// "3" holds for all axes, "1x3x3" gives each its own.
  [[nodiscard]] PerAxis per_axis(std::string_view key) const {
    const PerAxis values = options.integers(key);
    if (values.size() == 1) return space.each(values[0]);
    if (values.size() == space.axes) return values;
    throw Error(Fault::config,
                fmt::format("{} has {} values for {} spatial axes", key, values.size(), space.axes),
                "give one value, or one per axis as in kernel=3x5");
  }
};

constexpr Setting kName{"name", SettingType::text, "",
                        "prefix of the layer's parameter names; default: the layer index"};
constexpr Setting kNoSettings[] = {kName};
constexpr Setting kConv[] = {{"channels", SettingType::integer, "0", "", "[1,inf)"},
                             {"kernel", SettingType::integers, "[3]", "", "[1,inf)"},
                             {"stride", SettingType::integers, "[1]", "", "[1,inf)"},
                             {"padding", SettingType::integers, "[0]", "", "[0,inf)"},
                             {"bias", SettingType::boolean, "true", ""},
                             {"start", SettingType::text, "random", "", "random|identity|whitened"},
                             kName};
constexpr Setting kNorm[] = {kName,
                             {"scale", SettingType::boolean, "true", ""},
                             {"momentum", SettingType::real, "0.1", "", "(0,1]"},
                             {"epsilon", SettingType::real, "1e-5", "", "(0,inf)"}};
constexpr Setting kResidual[] = {{"channels", SettingType::integer, "0", "", "[1,inf)"},
                                 {"stride", SettingType::integer, "1", "", "[1,inf)"},
                                 kName};
constexpr Setting kPool[] = {{"size", SettingType::integers, "[2]", "", "[1,inf)"},
                             {"stride", SettingType::integers, "[2]", "", "[1,inf)"},
                             {"padding", SettingType::integers, "[0]", "", "[0,inf)"},
                             kName};
constexpr Setting kGelu[] = {{"form", SettingType::text, "tanh", "", "tanh|exact"}, kName};
constexpr Setting kSoftCap[] = {{"cap", SettingType::real, "1", "", "(0,inf)"}, kName};
constexpr Setting kDropout[] = {{"rate", SettingType::real, "0.5", "", "[0,1)"}, kName};
constexpr Setting kLinear[] = {{"features", SettingType::integer, "0", "", "[1,inf)"},
                               {"start", SettingType::text, "random", "", "random|zeros"},
                               kName};

/// What the published recipe adds to the variance of patches.
constexpr float kWhiteningEpsilon = 5e-4f;

/// Weights from the data: an output and its negative for each direction of a patch, at most.
Init whitened(const Place& at, const Conv2d& spec) {
  const Shape& in = at.builder.shape(at.x);
  if (!at.first || in.rank() != 4 || at.space.axes != 2)
    throw Error(Fault::config, "start=whitened is only supported in the first layer, on image inputs",
                "move the layer to the front, or remove start=whitened");
  const std::int64_t most = 2 * in[1] * spec.kernel[0] * spec.kernel[1];
  if (spec.out_channels % 2 != 0 || spec.out_channels > most)
    throw Error(Fault::config,
                fmt::format("start=whitened needs an even number of channels, at most {}", most),
                fmt::format("write 'conv {}'", most));
  return Init::whitening(kWhiteningEpsilon);
}

/// With a norm behind it a bias has no effect, so it is there only where the recipe asks for it.
int conv(const Place& at) {
  const PerAxis kernel = at.per_axis("kernel");
  PerAxis same = kernel;
  for (std::int64_t& padding : same) padding /= 2;
  const Conv2d spec{.out_channels = at.width("channels"),
                    .kernel = kernel,
                    .stride = at.per_axis("stride"),
                    .padding = at.options.given("padding") ? at.per_axis("padding") : same,
                    .bias = at.options.given("bias") ? at.options.boolean("bias") : !at.before_norm};
  const Shape& in = at.builder.shape(at.x);
  const Init bias = uniform_fan_in((is_spatial(in) ? in[1] : 1) * product_of(kernel));
  Init weight = at.before_norm ? he_fan_out(spec.out_channels, kernel) : bias;
  const std::string start = at.options.text("start");
  weight.identity = start == "identity";
  if (start == "whitened") weight = whitened(at, spec);
  return at.builder.conv2d(at.x, at.name, spec, weight, weight.identity ? Init::constant(0) : bias);
}

int norm(const Place& at) {
  BatchNorm spec = at.norm;
  spec.momentum = static_cast<float>(at.options.real("momentum"));
  spec.epsilon = static_cast<float>(at.options.real("epsilon"));
  Init scale = Init::constant(1);
  scale.fixed = !at.options.boolean("scale");
  return at.builder.batch_norm(at.x, at.name, spec, scale);
}

template <class Op>
int plain(const Place& at) {
  return at.builder.apply(Op{}, {at.x}, at.name);
}

template <class Op>
int pool(const Place& at) {
  const PerAxis size = at.per_axis("size");
  return at.builder.apply(Op{.kernel = size,
                             .stride = at.options.given("stride") ? at.per_axis("stride") : size,
                             .padding = at.per_axis("padding")},
                          {at.x}, at.name);
}

int gelu(const Place& at) {
  return at.builder.apply(Gelu{.tanh = at.options.text("form") == "tanh"}, {at.x}, at.name);
}

int soft_cap(const Place& at) {
  return at.builder.apply(SoftCap{static_cast<float>(at.options.real("cap"))}, {at.x}, at.name);
}

int drop(const Place& at) { return dropout(at.builder, at.x, at.options.real("rate"), at.name); }

int dense(const Place& at) {
  const Shape& in = at.builder.shape(at.x);
  if (in.rank() != 2)
    throw Error(Fault::config, "a linear layer expects one flat feature vector per sample",
                "put 'flatten' or 'global_pool' before it");
  const std::int64_t features = at.width("features");
  if (at.options.text("start") == "random") return linear(at.builder, at.x, at.name, features);
  return at.builder.linear(at.x, at.name, Linear{.out_features = features}, Init::constant(0));
}

/// The basic block of a ResNet (He et al., 2016), with torchvision's names.
int residual(const Place& at) {
  const std::int64_t stride = at.options.integer("stride"), channels = at.width("channels");
  const auto conv_of = [&](int from, const char* conv, const char* norm_name, std::int64_t kernel,
                           std::int64_t step) {
    const Conv2d spec = at.space.conv(channels, kernel, step);
    return conv_norm(
        at.builder, from,
        {.conv = at.name + conv, .norm = at.name + norm_name, .spec = spec, .batch_norm = at.norm});
  };
  int y = relu(at.builder, conv_of(at.x, ".conv1", ".bn1", 3, stride), at.name + ".relu1");
  y = conv_of(y, ".conv2", ".bn2", 3, 1);
  const bool same = stride == 1 && at.builder.shape(at.x)[1] == channels;
  const int around = same ? at.x : conv_of(at.x, ".downsample.0", ".downsample.1", 1, stride);
  return relu(at.builder, at.builder.apply(Add{}, {y, around}, at.name + ".add"), at.name + ".relu");
}

struct Kind {
  std::string_view name;
  std::span<const Setting> settings;  ///< a bare value is that of the first
  int (*add)(const Place&);
};
constexpr std::array kKinds{
    Kind{"conv", kConv, conv},
    Kind{"norm", kNorm, norm},
    Kind{"relu", kNoSettings, plain<Relu>},
    Kind{"leaky_relu", kNoSettings, plain<LeakyRelu>},
    Kind{"gelu", kGelu, gelu},
    Kind{"soft_cap", kSoftCap, soft_cap},
    Kind{"max_pool", kPool, pool<MaxPool>},
    Kind{"average_pool", kPool, pool<AveragePool>},
    Kind{"global_pool", kNoSettings, plain<GlobalAveragePool>},
    Kind{"residual", kResidual, residual},
    Kind{"dropout", kDropout, drop},
    Kind{"flatten", kNoSettings, plain<Flatten>},
    Kind{"linear", kLinear, dense},
};

const Kind& kind_named(const std::string& name) {
  std::vector<std::string> names;
  for (const Kind& kind : kKinds) {
    if (kind.name == name) return kind;
    names.emplace_back(kind.name);
  }
  throw unknown_name("layer", name, names);
}

struct Layer {
  std::string where;  ///< "layer 3, 'max_pool 2'"
  std::string name;
  const Kind* kind = nullptr;
  Options options;
};

/// Says of which layer an error speaks.
template <class Action>
auto within(const std::string& where, const Action& action) {
  try {
    return action();
  } catch (const Error& error) {
    throw Error(
        error.fault(), where + ": " + error.what(),
        error.hint().empty() ? "see docs/reference/models.md for each layer's settings" : error.hint());
  }
}

/// A setting with a value per axis is written "3" or "1x3x3", and read as a list.
void list_axes(const Kind& kind, const std::string& key, std::string& value) {
  const auto setting = std::ranges::find(kind.settings, std::string_view(key), &Setting::key);
  if (setting == kind.settings.end() || setting->type != SettingType::integers) return;
  std::ranges::replace(value, 'x', ',');
  value = "[" + value + "]";
}

/// "conv 32 kernel=5": the name, a value for its first setting, others by name.
Layer read_layer(std::string line, std::size_t number) {
  Layer layer{.where = fmt::format("layer {}, '{}'", number, excerpt(line)), .name = std::to_string(number)};
  std::ranges::replace(line, ',', ' ');
  std::istringstream words(line);
  std::string word;
  words >> word;
  within(layer.where, [&] {
    layer.kind = &kind_named(word);
    std::vector<std::pair<std::string, std::string>> given;
    while (words >> word) {
      const std::size_t equals = word.find('=');
      const bool bare = equals == std::string::npos;
      if (bare && !given.empty())
        throw Error(Fault::config, fmt::format("unexpected argument '{}'", excerpt(word)),
                    "write it as KEY=VALUE");
      given.emplace_back(bare ? std::string(layer.kind->settings[0].key) : word.substr(0, equals),
                         bare ? word : word.substr(equals + 1));
      list_axes(*layer.kind, given.back().first, given.back().second);
    }
    layer.options = Options::of(layer.kind->settings, given, "the layer's settings");
  });
  if (layer.options.given("name")) layer.name = layer.options.text("name");
  return layer;
}

std::int64_t outputs_of(const Task& task) {
  if (task.classes > 0) return task.classes;
  return task.target.rank() == 3 ? task.target[0] : task.target.count();
}

/// The default width of a layer whose input is `batch`. For targets on the grid of a signal or a volume, it
/// is their number of channels.
std::int64_t outputs_of(const Task& task, const Space& space, const Shape& batch) {
  const PerAxis grid = space.extents(space.input);
  const bool field = task.classes == 0 && space.axes != 2 && is_spatial(batch) &&
                     last_axes(task.target.extents(), space.axes, 0) == grid;
  return field ? task.target.count() / product_of(grid) : outputs_of(task);
}

class Layers final : public Model {
 public:
  explicit Layers(const Options& options) : norm_{.synchronised = options.boolean("synchronised_norm")} {
    for (const std::string& line : options.texts("list")) layers_.push_back(read_layer(line, layers_.size()));
    if (layers_.empty())
      throw Error(Fault::config, fmt::format("{} has no layers", options.where("list")),
                  "list at least one layer; see docs/guides/training.md for an example");
  }

  void build(GraphBuilder& builder, const Task& task) const override {
    if (task.input_dtype != Dtype::f32)
      throw Error(Fault::config, "model 'layers' expects floating-point inputs, but the dataset has tokens",
                  "use model gpt2");
    const bool spatial = task.input.rank() == 2 || task.input.rank() == 4;
    const Space space = spatial ? space_of(task, "layers") : Space{task.input};
    int x = builder.input(space.input, task.input_dtype);
    for (std::size_t i = 0; i < layers_.size(); ++i) {
      const Layer& layer = layers_[i];
      const bool before_norm = i + 1 < layers_.size() && layers_[i + 1].kind->add == norm;
      const std::string met =
          fmt::format("{}, with input shape {}", layer.where, sample_of(builder, x).text());
      x = within(met, [&] {
        return layer.kind->add({builder, x, layer.name, layer.options,
                                outputs_of(task, space, builder.shape(x)), i == 0, before_norm, norm_,
                                space});
      });
    }
    expect_answer(sample_of(builder, x), task);
    builder.predict(x);
  }

 private:
  static Shape sample_of(const GraphBuilder& builder, int x) {
    const auto& extents = builder.shape(x).extents();
    return Shape(std::vector<std::int64_t>(extents.begin() + 1, extents.end()));
  }
  /// A class or some numbers a sample; whatever maps fields is compared with its targets later.
  void expect_answer(const Shape& answer, const Task& task) const {
    const bool signal = task.input.rank() == 2 && answer.rank() == 3 &&
                        answer.count() == std::max<std::int64_t>(1, task.classes) * task.target.count();
    if (task.target.rank() > 1 || signal || answer == Shape{outputs_of(task)}) return;
    throw Error(Fault::config,
                fmt::format("{} is the last layer and outputs shape {}, but the dataset needs {}",
                            layers_.back().where, answer.text(), Shape{outputs_of(task)}.text()),
                "end the list with 'linear', which has one output per class by default");
  }

  std::vector<Layer> layers_;
  BatchNorm norm_;
};

}  // namespace

const Registry<Model>::Row kLayersModelRow{
    "layers", "custom sequential model, defined as a list of layers in the config", kLayersSettings,
    Registry<Model>::construct<Layers>};

}  // namespace lockstep::models
