// What becomes of a file's tensors once they are matched to slots: taken, drawn anew, or refused.
#include "trainer/weights/weights.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <iterator>
#include <string_view>
#include <utility>

#include "core/error.h"
#include "trainer/optim/parameter_rates.h"
#include "trainer/weights/weight_match.h"
#include "trainer/weights/weight_metadata.h"

namespace lockstep::trainer {
namespace {

constexpr const char* kChooseModel =
    "use the model and settings (depth, shortcut, layers) that the file was saved with";
constexpr const char* kUseTorch =
    "; for an architecture that is not built in, define it in PyTorch and use model.name=torch "
    "(docs/guides/pytorch.md)";

std::vector<float> transposed(const std::vector<float>& values, std::int64_t rows, std::int64_t cols) {
  std::vector<float> result(values.size());
  for (std::int64_t row = 0; row < rows; ++row) {
    for (std::int64_t col = 0; col < cols; ++col) {
      result[static_cast<std::size_t>(col * rows + row)] = values[static_cast<std::size_t>(row * cols + col)];
    }
  }
  return result;
}

std::vector<float> values_of(const Match::Source& source) {
  const Shape& shape = source.tensor->shape;
  return source.transposed ? transposed(source.tensor->read(), shape[0], shape[1]) : source.tensor->read();
}

/// "layer1.0.conv1" of "layer1.0.conv1.weight".
std::string_view layer_of(std::string_view slot) { return slot.substr(0, slot.rfind('.')); }
std::string_view top_of(std::string_view name) { return name.substr(0, name.find('.')); }

std::string_view first_layer(const SlotLayout& layout) {
  return layout.slots().empty() ? std::string_view() : layer_of(layout.slots().back().name);
}

std::string mismatch_text(const WeightMismatch& misfit) {
  if (misfit.shape == nullptr) return fmt::format("'{}' (missing from the file)", misfit.place->name);
  return fmt::format("'{}' ({} in the file, {} in the model)", misfit.place->name, misfit.shape->text(),
                     misfit.wanted.text());
}

std::string mismatch_text(const std::vector<WeightMismatch>& misfits) {
  constexpr std::size_t kShown = 8;
  std::string list;
  for (std::size_t i = 0; i < std::min(misfits.size(), kShown); ++i)
    list += (i > 0 ? ", " : "") + mismatch_text(misfits[i]);
  return misfits.size() > kShown ? fmt::format("{} and {} more", list, misfits.size() - kShown) : list;
}

Error misshaped(const std::string& origin, const std::string& name, const Shape& there,
                const WeightTarget& place, const Shape& wanted, const std::string& hint) {
  return {Fault::checkpoint,
          fmt::format("'{}': tensor '{}' has shape {}, but the model's '{}' expects {}", origin, name,
                      there.text(), place.name, wanted.text()),
          hint};
}

/// Refuses whatever does not fit: evaluation must not guess.
void expect_all(const Matching& found, const std::string& origin) {
  std::vector<std::string> missing;
  for (const WeightMismatch& each : found.misfits) {
    if (each.shape != nullptr)
      throw misshaped(origin, each.name, *each.shape, *each.place, each.wanted,
                      "use the model, settings and number of classes that the file was saved with");
    missing.push_back(each.place->name);
  }
  for (const Match& each : found.matches) {
    if (each.rows >= 0)
      throw misshaped(origin, each.sources[0].name, each.sources[0].tensor->shape, *each.place,
                      each.place->shape, fmt::format("set {} to {}", each.place->length_setting, each.rows));
  }
  const bool without_biases = missing.empty() && found.extra.empty();
  for (const WeightTarget* each : found.zeros) missing.push_back(each->name);
  if (missing.empty() && found.extra.empty()) return;
  std::string what = fmt::format("'{}' does not match the model:", origin);
  if (!missing.empty()) what += fmt::format(" missing keys {}", listing(missing));
  if (!found.extra.empty())
    what += fmt::format("{} unexpected keys {}", missing.empty() ? "" : ";", listing(found.extra));
  throw Error(Fault::checkpoint, what,
              without_biases
                  ? "the file has no biases; load it for training with init.weights, which sets them to 0"
                  : std::string(kChooseModel) + kUseTorch);
}

/// Whether a tensor without a slot belongs to a head that is drawn anew, or to no part of the model at all.
bool is_foreign_part(const std::string& name, const Matching& found,
                     const std::vector<WeightTarget>& places) {
  const std::string_view bare = std::string_view(name).substr(found.prefix.size());
  const bool of_head = std::ranges::any_of(found.misfits, [&](const WeightMismatch& each) {
    return bare.starts_with(std::string(layer_of(each.place->name)) + ".");
  });
  const bool of_model = std::ranges::any_of(places, [&](const WeightTarget& place) {
    return std::ranges::any_of(place.candidates,
                               [&](const auto& each) { return top_of(each.theirs) == top_of(bare); });
  });
  return of_head || !of_model;
}

/// Refuses a file of another model; what else does not fit keeps its initial values.
void expect_most(const Matching& found, const std::vector<WeightTarget>& places, const SlotLayout& layout,
                 const std::string& origin, MismatchPolicy misfits) {
  if ((found.matches.size() + found.zeros.size()) * 2 < places.size() || found.matches.empty()) {
    throw Error(Fault::checkpoint,
                fmt::format("'{}' belongs to a different model: {} of {} parameter tensors do not match: {}",
                            origin, found.misfits.size(), places.size(), mismatch_text(found.misfits)),
                std::string(kChooseModel) + kUseTorch);
  }
  if (misfits == MismatchPolicy::new_slots) return;
  const std::string_view first = first_layer(layout), last = layer_of(layout.slots().front().name);
  std::vector<WeightMismatch> inner;
  std::ranges::copy_if(found.misfits, std::back_inserter(inner), [&](const WeightMismatch& each) {
    return layer_of(each.place->name) != first && layer_of(each.place->name) != last;
  });
  std::vector<std::string> extra;
  std::ranges::copy_if(found.extra, std::back_inserter(extra),
                       [&](const std::string& name) { return !is_foreign_part(name, found, places); });
  if (inner.empty() && extra.empty()) return;
  std::string what = fmt::format("'{}' does not match the model:", origin);
  if (!inner.empty()) what += " " + mismatch_text(inner);
  if (!extra.empty()) what += fmt::format("{} unexpected keys {}", inner.empty() ? "" : ";", listing(extra));
  throw Error(Fault::checkpoint, what,
              std::string(kChooseModel) +
                  ", or set init.mismatch to new_slots to re-initialise mismatched parameters");
}

/// A slot that is drawn anew and never trains would stay random.
void expect_frozen(const Matching& found, const std::vector<std::string>& frozen, const std::string& origin) {
  for (const WeightMismatch& each : found.misfits) {
    const std::string& name = each.place->name;
    if (std::ranges::find(frozen, name) == frozen.end()) continue;
    throw Error(Fault::checkpoint,
                fmt::format("'{}' has no matching '{}', and optimizer.rates freezes it: it would keep its "
                            "random initial values",
                            origin, name),
                fmt::format("unfreeze it: put \"{}=1\" first in optimizer.rates", name));
  }
}

/// Tied weights that a file holds twice must be equal.
void expect_tied(const Matching& found, const std::string& origin) {
  for (const Match& match : found.matches) {
    for (std::size_t i = 1; i < match.sources.size(); ++i) {
      if (values_of(match.sources[i]) == values_of(match.sources[0])) continue;
      throw Error(Fault::checkpoint,
                  fmt::format("'{}': '{}' differs from the weights it is tied to ('{}')", origin,
                              match.sources[i].name, match.place->name),
                  "set model.gpt2.tied to false to load a model with untied weights");
    }
  }
}

/// As timm's adapt_input_conv: one channel gets the sum over RGB; otherwise the RGB filters are repeated and
/// scaled by 3 / channels.
std::vector<float> adapted_from_rgb(const std::vector<float>& rgb, const Shape& shape) {
  const auto channels = static_cast<std::size_t>(shape[1]),
             area = static_cast<std::size_t>(shape[2] * shape[3]);
  std::vector<float> values(static_cast<std::size_t>(shape.count()));
  for (std::size_t i = 0; i < values.size(); ++i) {
    const std::size_t filter = i / area / channels, channel = i / area % channels;
    const auto colour = [&](std::size_t index) { return rgb[(filter * 3 + index) * area + i % area]; };
    values[i] = channels == 1 ? colour(0) + colour(1) + colour(2)
                              : colour(channel % 3) * (3 / static_cast<float>(channels));
  }
  return values;
}

void write_match(const Match& match, ParameterStore& store) {
  std::vector<float> values = values_of(match.sources[0]);
  if (match.from_rgb) values = adapted_from_rgb(values, match.place->shape);
  if (match.rows >= 0) {
    std::vector<float> table = store.read(match.place->name);
    std::copy_n(values.begin(), std::min(values.size(), table.size()), table.begin());
    values = std::move(table);
  }
  store.write(match.place->name, values);
}

std::vector<std::string> notes_on(const Matching& found, const std::string& origin) {
  std::vector<std::string> notes;
  const auto note = [&](const std::string& what) {
    notes.push_back(fmt::format("weights of '{}': {}", origin, what));
  };
  if (!found.prefix.empty()) note(fmt::format("removed the prefix '{}' from tensor names", found.prefix));
  if (found.linear_order)
    note(
        "transposed the matrices, which are stored as in nn.Linear (nanoGPT), not as in Hugging Face's "
        "GPT-2");
  for (const Match& match : found.matches) {
    if (match.from_rgb)
      note(fmt::format("'{}' was trained on 3 input channels, the data has {}: its filters are {}",
                       match.place->name, match.place->shape[1],
                       match.place->shape[1] == 1 ? "summed over RGB" : "repeated and rescaled"));
    if (match.rows < 0) continue;
    const std::int64_t here = match.place->shape[0];
    note(fmt::format(
        "'{}' has {} rows in the file, {} in the model: {}", match.place->name, match.rows, here,
        match.rows > here ? "only the first rows are loaded" : "the remaining rows are re-initialised"));
  }
  if (!found.zeros.empty()) note("the file has no biases: the model's biases are initialised to 0");
  if (!found.misfits.empty())
    note("re-initialised missing or mismatched parameters: " + mismatch_text(found.misfits));
  std::vector<std::string> passed = found.beside;
  passed.insert(passed.end(), found.extra.begin(), found.extra.end());
  if (!passed.empty()) note("ignored unexpected keys: " + listing(passed));
  return notes;
}

}  // namespace

std::vector<std::string> assign_weights(const WeightFile& file, const models::WeightConventions& model,
                                        ParameterStore& store, const WeightOptions& options) {
  std::vector<std::string> notes = check_weight_metadata(file, model);
  std::vector<WeightTarget> places = weight_targets(model, store, file.ours);
  for (WeightTarget& place : places)
    place.reads_input = layer_of(place.name) == first_layer(store.all_parameters());
  if (!file.ours) add_other_names(places, file.tensors);
  std::vector<std::string> ignored = model.ignored_endings();
  ignored.emplace_back("num_batches_tracked");
  const Matching found = match_weights(file, places, ignored, options);
  if (options.misfits == MismatchPolicy::refuse) {
    expect_all(found, file.path);
  } else {
    expect_most(found, places, store.all_parameters(), file.path, options.misfits);
  }
  expect_frozen(found, options.frozen, file.path);
  expect_tied(found, file.path);
  for (const Match& match : found.matches) write_match(match, store);
  for (const WeightTarget* each : found.zeros)
    store.write(each->name, std::vector<float>(static_cast<std::size_t>(each->shape.count())));
  std::ranges::move(notes_on(found, file.path), std::back_inserter(notes));
  return notes;
}

std::vector<std::string> load_weights(const std::string& path, const models::WeightConventions& model,
                                      ParameterStore& store, const WeightOptions& options) {
  return assign_weights(open_weights(path), model, store, options);
}

std::vector<std::string> load_initial_weights(const Config& config, const models::WeightConventions& model,
                                              ParameterStore& store) {
  const Options init = config.section("init");
  if (init.text("weights").empty()) return {};
  const std::string mismatch = init.text("mismatch");
  const MismatchPolicy misfits = mismatch == "refuse"     ? MismatchPolicy::refuse
                                 : mismatch == "new_head" ? MismatchPolicy::new_head
                                                          : MismatchPolicy::new_slots;
  WeightOptions options{misfits, init.text("prefix")};
  const std::vector<std::string> rates = config.section("optimizer").texts("rates");
  for (const Slot& slot : store.all_parameters().slots())
    if (slot.role != Role::fixed && freezes(rates, slot.name)) options.frozen.push_back(slot.name);
  return load_weights(init.text("weights"), model, store, options);
}

std::vector<std::string> load_trained_weights(const Config& config, const std::string& path,
                                              const models::WeightConventions& model, ParameterStore& store) {
  const WeightFile file = open_weights(path);
  std::string prefix = config.section("init").text("prefix");
  // The recipe may mean the file that the training began with.
  if (existing_prefix(file, prefix).empty()) prefix.clear();
  return assign_weights(file, model, store, {.prefix = prefix, .grey_from_rgb = !file.ours});
}

NamedTensors with_foreign_names(const models::WeightConventions& model, NamedTensors ours) {
  const auto foreign = model.foreign_names();
  NamedTensors theirs;
  for (auto& [name, tensor] : ours) {
    const auto found =
        std::ranges::find_if(foreign, [&wanted = name](const auto& each) { return each.ours == wanted; });
    // What is no matrix is left to the check of shapes.
    if (found != foreign.end() && found->transposed && tensor.shape.rank() == 2) {
      tensor.values = transposed(tensor.values, tensor.shape[0], tensor.shape[1]);
      tensor.shape = {tensor.shape[1], tensor.shape[0]};
    }
    theirs[found == foreign.end() ? name : found->theirs] = std::move(tensor);
  }
  return theirs;
}

}  // namespace lockstep::trainer
