#include "trainer/predictions/prediction_writer.h"

#include <algorithm>
#include <array>
#include <numeric>

#include "core/error.h"
#include "data/hdf5/output_file.h"

namespace lockstep::trainer {

namespace {

struct AnswerFormat {
  std::string_view ending;
  std::unique_ptr<PredictionWriter> (*make)(const std::string& path, const PredictionSpec& form);
};

constexpr std::array<AnswerFormat, 5> kFormats{{{".csv", predictions_as_csv},
                                                {".jsonl", predictions_as_json},
                                                {".ndjson", predictions_as_json},
                                                {".h5", predictions_as_hdf5},
                                                {".hdf5", predictions_as_hdf5}}};

const AnswerFormat& format_of(const std::string& path) {
  const auto found =
      std::ranges::find_if(kFormats, [&](const AnswerFormat& each) { return path.ends_with(each.ending); });
  if (found != kFormats.end()) return *found;
  throw Error(Fault::config, "the file extension of '" + path + "' is not a supported format for predictions",
              "use a file name that ends in .csv, .jsonl (JSON Lines) or .h5");
}

}  // namespace

std::vector<double> PredictionSpec::numbers(std::span<const float> values) const {
  std::vector<double> all(values.begin(), values.end());
  for (std::size_t i = 0; !offset.empty() && i < all.size(); ++i)
    all[i] += offset[i / (all.size() / offset.size())];
  return all;
}

void check_prediction_path(const std::string& path) {
  if (path.empty()) return;
  static_cast<void>(format_of(path));
  data::check_output(path, Fault::data);
}

std::unique_ptr<PredictionWriter> make_prediction_writer(const std::string& path,
                                                         const PredictionSpec& form) {
  return path.empty() ? predictions_on_terminal(form) : format_of(path).make(path, form);
}

}  // namespace lockstep::trainer
