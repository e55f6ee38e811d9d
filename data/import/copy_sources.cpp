#include "data/import/copy_sources.h"

#include <algorithm>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "data/elements.h"
#include "data/import/accounting.h"
#include "data/import/import_samples.h"
#include "data/schema/boxes/box_targets.h"
#include "data/schema/class_labels.h"
#include "data/schema/scales.h"
#include "data/schema/statistics.h"
#include "data/schema/time_series.h"
#include "data/split.h"

namespace lockstep::data {
namespace {

/// The training places that validation_fraction holds back: of every class where there is one label a place.
std::vector<bool> drawn(const Options& settings, const std::vector<ImportSource>& sources,
                        const std::vector<SplitKind>& splits) {
  const double fraction = settings.real("validation_fraction");
  const auto labels = std::ranges::find_if(sources, [](const ImportSource& each) {
    return each.classes.classes && each.tensor.spec.shape.rank() == 0 && each.tensor.samples_per_row == 1;
  });
  const auto trains = [&](std::size_t place) { return splits[place] == SplitKind::train; };
  std::vector<bool> held(static_cast<std::size_t>(sources.front().tensor.rows));
  const std::int64_t places = std::ranges::count(splits, SplitKind::train);
  std::vector<bool> chosen =
      tail_holdout(places, static_cast<std::int64_t>(fraction * static_cast<double>(places)));
  if (labels != sources.end()) {
    const std::vector<std::int32_t> all = labels_of(labels->tensor);
    std::vector<std::int32_t> classes;
    for (std::size_t place = 0; place < all.size(); ++place)
      if (trains(place)) classes.push_back(all[place]);
    require_plausible_classes(classes, labels->classes.names, settings);
    if (fraction > 0)
      chosen = stratified_holdout(classes, fraction, static_cast<std::uint64_t>(settings.integer("seed")));
  }
  for (std::size_t place = 0, next = 0; place < held.size(); ++place)
    held[place] = trains(place) && chosen[next++];
  return held;
}

/// For each place along the first axis: does validation get it?
std::vector<bool> held_back(const Options& settings, const std::vector<ImportSource>& sources,
                            const std::vector<SplitKind>& splits) {
  const std::int64_t places = sources.front().tensor.rows;
  std::vector<bool> held = drawn(settings, sources, splits);
  for (const auto place : settings.integers("held_back")) {
    if (place < 0 || place >= places) {
      throw Error(Fault::config,
                  fmt::format("held_back index {} is out of range for an axis of size {}", place, places),
                  "use 0-based indices along the first axis");
    }
    held[static_cast<std::size_t>(place)] = true;
  }
  if (std::ranges::find(held, false) == held.end()) {
    throw Error(
        Fault::config,
        fmt::format("all {} indices of the first axis are held out, so the training split is empty", places),
        "remove indices from held_back, or reduce validation_fraction");
  }
  return held;
}

class Copier {
 public:
  Copier(SetWriter& writer, std::vector<ImportSource> sources, bool measures)
      : writer_(writer), sources_(std::move(sources)), blocks_(sources_.size()) {
    const auto is_numeric = [](const ImportSource& source) { return source.tensor.spec.shape.rank() > 0; };
    std::vector<std::string> names;
    for (const ImportSource& source : sources_) names.push_back(source.tensor.spec.name);
    const int input = find_input(names);
    auto measured = input < 0 ? sources_.begin() : sources_.begin() + input;
    if (!is_numeric(*measured)) measured = std::ranges::find_if(sources_, is_numeric);
    if (measured == sources_.end() || !measures) return;
    measured_ = static_cast<std::size_t>(measured - sources_.begin());
    statistics_ = std::make_unique<ChannelStatistics>(measured->tensor.spec);
  }

  void copy(const std::string& split, const std::vector<bool>& chosen, const std::vector<ImportPart>& parts) {
    std::vector<TensorSpec> tensors;
    for (const auto& source : sources_) tensors.push_back(source.tensor.spec);
    writer_.begin_split(split, tensors);
    writer_.series_starts(kept_series_starts(sources_.front().series_starts, chosen, true));
    std::size_t place = 0;
    for (const ImportPart& part : parts)
      for (std::int64_t row = 0; row < part.rows; ++row, ++place)
        if (chosen[place]) copy_place(static_cast<std::int64_t>(place), part, row, split == "train");
  }

  void write_facts() const {
    for (const auto& source : sources_) {
      for (const auto& note : source.tensor.notes) writer_.note(note);
      if (!source.classes.names.empty())
        writer_.fact("class_names", fmt::format("{}", fmt::join(source.classes.names, "\n")));
      if (is_regression_target(source.tensor.spec) && !looks_like_boxes(source.tensor.spec))
        writer_.fact(kNormaliseTarget, 1);
      if (source.gaps == 0) continue;
      writer_.note(
          fmt::format("'{}': {} elements are missing ({:.2g} % of the total); data.missing controls how "
                      "training handles them",
                      source.tensor.spec.name, source.gaps,
                      100.0 * static_cast<double>(source.gaps) /
                          static_cast<double>(source.samples() * source.tensor.spec.shape.count())));
    }
    if (!statistics_) return;
    writer_.fact("mean", statistics_->mean());
    writer_.fact("deviation", statistics_->deviation());
    writer_.note(statistics_->noise_note());
    writer_.fact("mean_of", sources_[measured_].tensor.spec.name);
  }

 private:
  void copy_place(std::int64_t place, const ImportPart& part, std::int64_t row, bool measure) {
    std::vector<const std::byte*> pointers;
    const std::int64_t samples = sources_.front().tensor.samples_per_row;
    for (std::size_t i = 0; i < sources_.size(); ++i) {
      const auto& tensor = sources_[i].tensor;
      blocks_[i].resize(tensor.spec.bytes() * static_cast<std::size_t>(samples));
      tensor.reader->read(place, 1, blocks_[i].data());
      if (tensor.spec.missing) sources_[i].gaps += count_missing(tensor.spec, blocks_[i].data(), samples);
      pointers.push_back(blocks_[i].data());
    }
    if (measure && statistics_ && !statistics_->add(blocks_[measured_].data(), samples)) {
      throw Error(
          Fault::data,
          fmt::format("{} contains NaN or Inf at index {}, in '{}'", sources_[measured_].where, place,
                      part.origin),
          "declare the missing value in the _FillValue attribute, or replace these values before importing");
    }
    writer_.append(samples, pointers, part.origin, part.is_one_sample ? -1 : row * samples);
  }

  SetWriter& writer_;
  std::vector<ImportSource> sources_;
  std::vector<std::vector<std::byte>> blocks_;
  std::size_t measured_ = 0;
  std::unique_ptr<ChannelStatistics> statistics_;  ///< null: all tensors hold text
};

}  // namespace

Written copy_sources(std::vector<ImportSource> sources, const std::vector<ImportPart>& parts,
                     const Options& settings, bool measures) {
  std::vector<SplitKind> splits;
  for (const ImportPart& part : parts)
    splits.insert(splits.end(), static_cast<std::size_t>(part.rows), part.split);
  const std::vector<bool> held = held_back(settings, sources, splits);
  std::map<std::string, std::string> origins;
  for (const ImportSource& source : sources) origins[source.tensor.spec.name] = source.where;
  SetWriter writer(settings);
  if (settings.real("validation_fraction") > 0 && std::ranges::count(held, true) == 0)
    writer.note(kNothingHeldOut);
  Copier copier(writer, std::move(sources), measures);
  for (const SplitKind kind : {SplitKind::train, SplitKind::validation, SplitKind::test}) {
    std::vector<bool> chosen(held.size());
    for (std::size_t row = 0; row < held.size(); ++row) {
      const SplitKind own = splits[row];
      chosen[row] = (own == SplitKind::train && held[row] ? SplitKind::validation : own) == kind;
    }
    if (kind == SplitKind::train || std::ranges::find(chosen, true) != chosen.end())
      copier.copy(std::string(split_name(kind)), chosen, parts);
  }
  copier.write_facts();
  writer.fact("sources", fmt::format("{}", fmt::join(settings.texts("tensors"), "\n")));
  writer.fact("source_options", fmt::format("sample_axes={}\nsamples_last={}\nlayout={}\nunwritten={}",
                                            parts.front().is_one_sample ? 0 : settings.integer("sample_axes"),
                                            settings.boolean("samples_last"), settings.text("layout"),
                                            settings.text("unwritten")));
  if (settings.integer("classes") > 0) writer.fact("classes", settings.integer("classes"));
  Written written = writer.finish();
  written.origins = std::move(origins);
  return written;
}

}  // namespace lockstep::data
