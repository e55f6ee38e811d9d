#include "trainer/weights/weight_match.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <iterator>
#include <set>
#include <string_view>

#include "core/error.h"

namespace lockstep::trainer {
namespace {

Shape swapped(const Shape& shape) { return {shape[1], shape[0]}; }

/// Rows of a table of tokens mean the same only in the same vocabulary.
constexpr std::string_view kVocabulary = "data.classes";
/// Vocabularies are rounded up to a multiple of at most this: GPT-2's 50257 to 50304.
constexpr std::int64_t kMostPadding = 127;

bool is_matrix(const Shape& shape) { return shape.rank() == 2; }

/// timm stores the hidden layers of VGG as convolutions over the whole feature map, in the same element
/// order.
bool is_linear_as_convolution(std::string_view name, const Shape& stored, const Shape& wanted) {
  return name.starts_with("pre_logits.") && stored.rank() == 4 &&
         Shape{stored[0], stored[1] * stored[2] * stored[3]} == wanted;
}

class Matcher {
 public:
  Matcher(const WeightFile& file, const std::vector<WeightTarget>& places, const WeightOptions& options)
      : file_(file), places_(places), options_(options) {
    found_.prefix = find_prefix(file, places, file.ours ? "" : options.prefix);
    found_.linear_order = decide_order();
  }

  Matching run(const std::vector<std::string>& ignored) {
    for (const WeightTarget& place : places_) find(place);
    sort_leftovers(ignored);
    set_zeros();
    return std::move(found_);
  }

 private:
  const StoredTensor* tensor_of(const models::WeightConventions::ForeignName& candidate) const {
    const auto found = file_.tensors.find(found_.prefix + candidate.theirs);
    return found == file_.tensors.end() ? nullptr : &found->second;
  }

  /// Whether transposed matrices lie as nn.Linear has them. Their shapes tell; square ones follow the others.
  [[nodiscard]] bool decide_order() const {
    int linear = 0, published = 0, square = 0;
    for (const WeightTarget& place : places_) {
      for (const auto& candidate : place.candidates) {
        const StoredTensor* tensor = candidate.transposed ? tensor_of(candidate) : nullptr;
        if (tensor == nullptr || !is_matrix(place.shape)) continue;
        if (place.shape[0] == place.shape[1]) {
          square += tensor->shape == place.shape ? 1 : 0;
        } else {
          linear += tensor->shape == place.shape ? 1 : 0;
          published += tensor->shape == swapped(place.shape) ? 1 : 0;
        }
      }
    }
    if (square == 0 || linear + published > 0) return linear > published;
    throw Error(Fault::checkpoint,
                fmt::format("cannot detect the weight layout of '{}': it has only square matrices in its "
                            "linear layers, so rows may be inputs (Hugging Face) or outputs (nanoGPT)",
                            file_.path),
                "use a file that contains the complete model");
  }

  void find(const WeightTarget& place) {
    Match match{&place, {}};
    for (const auto& candidate : place.candidates) {
      if (tensor_of(candidate) != nullptr) used_.insert(found_.prefix + candidate.theirs);
    }
    for (const auto& candidate : place.candidates) {
      const StoredTensor* tensor = tensor_of(candidate);
      if (tensor == nullptr) continue;
      const std::string name = found_.prefix + candidate.theirs;
      const bool transposed = candidate.transposed && !found_.linear_order && is_matrix(place.shape);
      const Shape wanted = transposed ? swapped(place.shape) : place.shape;
      match.from_rgb = adapts_rgb(place, tensor->shape);
      if (!match.from_rgb && !is_linear_as_convolution(candidate.theirs, tensor->shape, wanted) &&
          !fits(place, *tensor, wanted, match)) {
        found_.misfits.push_back({&place, name, &tensor->shape, wanted});
        return;
      }
      if (!tensor->read) {
        throw Error(Fault::checkpoint,
                    fmt::format("'{}': tensor '{}' has unsupported dtype {}", file_.path, name, tensor->type),
                    "convert the weights to F32, F16 or BF16");
      }
      match.sources.push_back({name, tensor, transposed});
    }
    if (match.sources.empty()) {
      found_.misfits.push_back({&place, "", nullptr, place.shape});
    } else {
      found_.matches.push_back(std::move(match));
    }
  }

  [[nodiscard]] bool adapts_rgb(const WeightTarget& place, const Shape& stored) const {
    const Shape& own = place.shape;
    if (!place.reads_input || own.rank() != 4 || own == stored || stored != Shape{own[0], 3, own[2], own[3]})
      return false;
    return options_.misfits != MismatchPolicy::refuse || (options_.grey_from_rgb && own[1] == 1);
  }

  /// A table of positions may be longer or shorter there, one of tokens padded: `match` then says so.
  static bool fits(const WeightTarget& place, const StoredTensor& tensor, const Shape& wanted, Match& match) {
    if (tensor.shape == wanted) return true;
    if (place.length_setting.empty() || !is_matrix(tensor.shape) || tensor.shape[1] != wanted[1])
      return false;
    const std::int64_t more = tensor.shape[0] - wanted[0];
    if (place.length_setting == kVocabulary && (more < 0 || more > kMostPadding)) return false;
    match.rows = tensor.shape[0];
    return true;
  }

  void sort_leftovers(const std::vector<std::string>& ignored) {
    std::vector<std::string> left;
    for (const auto& [name, tensor] : file_.tensors) {
      const std::string_view source = name;
      const bool constant =
          std::ranges::any_of(ignored, [&](const auto& ending) { return source.ends_with(ending); });
      if (!constant && !used_.contains(name)) left.push_back(name);
    }
    const std::vector<std::string> copies = copies_among(left, places_);
    for (const std::string& name : left) {
      const bool outside = !name.starts_with(found_.prefix) || std::ranges::binary_search(copies, name);
      (outside ? found_.beside : found_.extra).push_back(name);
    }
  }

  /// Layers may be made without biases (nanoGPT's are); a file that has some should have all.
  void set_zeros() {
    const auto is_bias = [](std::string_view name) { return name.ends_with(".bias"); };
    if (std::ranges::any_of(used_, is_bias) || std::ranges::any_of(found_.extra, is_bias)) return;
    std::erase_if(found_.misfits, [&](const WeightMismatch& each) {
      const bool bias = is_bias(each.place->name);
      if (bias) found_.zeros.push_back(each.place);
      return bias;
    });
  }

  const WeightFile& file_;
  const std::vector<WeightTarget>& places_;
  const WeightOptions& options_;
  std::set<std::string, std::less<>> used_;
  Matching found_;
};

}  // namespace

Matching match_weights(const WeightFile& file, const std::vector<WeightTarget>& places,
                       const std::vector<std::string>& ignored, const WeightOptions& options) {
  return Matcher(file, places, options).run(ignored);
}

}  // namespace lockstep::trainer
