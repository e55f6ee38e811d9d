// Answers for people: a line a sample, with the next likeliest classes beside the first. Of masks it tells
// how much each class covers, of fields the range.
#include <algorithm>
#include <cstdio>
#include <numeric>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/excerpt.h"
#include "trainer/predictions/prediction_writer.h"

namespace lockstep::trainer {

namespace {

constexpr std::size_t kClassesShown = 3;
constexpr std::int64_t kNumbersShown = 8;
/// Longer names, such as a few of 50,000 tokens, do not widen the columns of all.
constexpr std::size_t kWidestName = 24;

class TerminalWriter final : public PredictionWriter {
 public:
  explicit TerminalWriter(const PredictionSpec& form) : form_(form) {
    for (const std::string& name : form_.classes) width_ = std::max(width_, excerpt(name).size());
    width_ = std::min(width_, kWidestName);
  }

  void add(const data::Origin& origin, std::span<const float> values) override {
    std::string place = excerpt(origin.file);
    if (!form_.numbered_by.empty()) place += fmt::format(", {} {}", form_.numbered_by, origin.number);
    if (form_.has_origins) place = excerpt(origin.name);
    place_width_ = std::max(place_width_, place.size());
    std::printf("%s\n",
                fmt::format("{:<{}}  {}", place, place_width_,
                            form_.classes.empty() ? number_text(form_.numbers(values)) : class_text(values))
                    .c_str());
  }
  void finish() override {}

 private:
  [[nodiscard]] std::string class_text(std::span<const float> probabilities) const {
    const std::vector<float> shares =
        form_.single() ? std::vector(probabilities.begin(), probabilities.end()) : covered(probabilities);
    std::string line;
    for (const std::size_t each : top_classes(shares, kClassesShown))
      line += fmt::format("{:<{}} {:5.1f} %   ", excerpt(form_.classes[each]), width_, 100 * shares[each]);
    line.erase(line.find_last_not_of(' ') + 1);
    return line;
  }

  /// The part of a mask that each class has.
  [[nodiscard]] std::vector<float> covered(std::span<const float> probabilities) const {
    const auto points = static_cast<std::size_t>(form_.shape.count());
    std::vector<float> shares(form_.classes.size(), 0.0F);
    if (form_.multi_label) {
      for (std::size_t i = 0; i < probabilities.size(); ++i)
        if (label_applies(probabilities[i])) shares[i / points] += 1 / static_cast<float>(points);
      return shares;
    }
    for (const std::int32_t best : best_classes(probabilities, points))
      shares[static_cast<std::size_t>(best)] += 1 / static_cast<float>(points);
    return shares;
  }

  [[nodiscard]] std::string number_text(const std::vector<double>& numbers) const {
    const std::string units = form_.units.empty() ? "" : " " + form_.units;
    if (form_.shape.count() <= kNumbersShown)
      return fmt::format("{:.{}g}{}", fmt::join(numbers, "  "), form_.offset.empty() ? 6 : 14, units);
    const auto [least, most] = std::ranges::minmax(numbers);
    const double sum = std::accumulate(numbers.begin(), numbers.end(), 0.0);
    return fmt::format("{} from {:.6g} to {:.6g}, mean {:.6g}{}", form_.shape.text(), least, most,
                       sum / static_cast<double>(numbers.size()), units);
  }

  PredictionSpec form_;
  std::size_t width_ = 0, place_width_ = 0;
};

}  // namespace

std::unique_ptr<PredictionWriter> predictions_on_terminal(const PredictionSpec& form) {
  return std::make_unique<TerminalWriter>(form);
}

}  // namespace lockstep::trainer
