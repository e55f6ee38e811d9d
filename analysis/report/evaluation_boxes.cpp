#include "analysis/report/evaluation_boxes.h"

#include <algorithm>
#include <cmath>
#include <cstdlib>
#include <set>

#include <spdlog/fmt/fmt.h>

namespace lockstep::report {

namespace {

/// Sizes in the units of the SVG, which are about screen pixels.
constexpr double kBoxPaperWidth = 520, kTagHeight = 12, kTagCharacter = 6;
constexpr const char* kTrueColour = "#56e0ff";
constexpr const char* kPredictedColour = "#ffb000";

struct PaperRectangle {
  double x, y, width, height;

  [[nodiscard]] double shared_area(const PaperRectangle& other) const {
    return std::max(0.0, std::min(x + width, other.x + other.width) - std::max(x, other.x)) *
           std::max(0.0, std::min(y + height, other.y + other.height) - std::max(y, other.y));
  }
  [[nodiscard]] std::string svg(const std::string& attributes) const {
    return fmt::format(R"(<rect x="{:.1f}" y="{:.1f}" width="{:.1f}" height="{:.1f}" {}/>)", x, y, width,
                       height, attributes);
  }
};

/// A dark line under the coloured one keeps it visible on any background.
std::string box_outline(const PaperRectangle& box, bool predicted) {
  const char* const dashes = predicted ? "" : R"( stroke-dasharray="4 3")";
  return box.svg(fmt::format(R"(fill="none" stroke="#000" stroke-width="3"{})", dashes)) +
         box.svg(fmt::format(R"(fill="none" stroke="{}" stroke-width="1.6"{})",
                             predicted ? kPredictedColour : kTrueColour, dashes));
}

/// Dark on light for a prediction, light on dark for a true box.
std::string box_tag(const PaperRectangle& tag, const std::string& text, bool predicted) {
  return tag.svg(fmt::format(R"(fill="{}")", predicted ? kPredictedColour : "#000")) +
         fmt::format(
             R"(<text x="{:.1f}" y="{:.1f}" text-anchor="middle" style="font-size:10px;fill:{}">{}</text>)",
             tag.x + tag.width / 2, tag.y + tag.height - 2.5, predicted ? "#000" : kTrueColour, text);
}

/// The corner of `box` where a tag covers the least of the tags placed so far. Predictions prefer the top,
/// and true boxes the bottom.
PaperRectangle place_tag(const PaperRectangle& box, double width, bool predicted, const PaperRectangle& paper,
                         const std::vector<PaperRectangle>& placed) {
  const double above = box.y - kTagHeight - 1, below = box.y + box.height + 1;
  PaperRectangle best{};
  double least = INFINITY;
  for (const double y : {predicted ? above : below, predicted ? below : above}) {
    for (const double x : {box.x - 1, box.x + box.width + 1 - width}) {
      const PaperRectangle tag{std::max(0.0, std::min(x, paper.width - width)),
                               std::max(0.0, std::min(y, paper.height - kTagHeight)), width, kTagHeight};
      double covered = 0;
      for (const PaperRectangle& other : placed) covered += tag.shared_area(other);
      if (covered < least) best = tag;
      least = std::min(least, covered);
    }
  }
  return best;
}

std::string boxes_svg(const ShownSample& sample) {
  const double scale = kBoxPaperWidth / std::max(sample.width, sample.height);
  const PaperRectangle paper{0, 0, kBoxPaperWidth, std::max(kTagHeight, sample.height * scale)};
  std::string true_lines, predicted_lines, tags;
  std::vector<PaperRectangle> placed;
  for (const ShownBox& each : sample.boxes) {
    const bool predicted = each.score.has_value();
    const PaperRectangle box{each.xmin * scale, each.ymin * scale, (each.xmax - each.xmin) * scale,
                             (each.ymax - each.ymin) * scale};
    (predicted ? predicted_lines : true_lines) += box_outline(box, predicted);
    const std::string text =
        fmt::format("{:.0f}{}", each.label, predicted ? fmt::format(": {:.2f}", *each.score) : "");
    const double width = 4 + kTagCharacter * (static_cast<double>(text.size()) - (predicted ? 1.5 : 0));
    placed.push_back(place_tag(box, width, predicted, paper, placed));
    tags += box_tag(placed.back(), text, predicted);
  }
  const std::string image = sample.pictures.empty() ? "" : sample.pictures.front().second;
  return fmt::format(
      R"(<svg viewBox="0 0 {0:.1f} {1:.1f}" role="img" aria-label="True and predicted boxes"><image width="{2:.1f}" )"
      R"(height="{3:.1f}" preserveAspectRatio="none" href="data:image/png;base64,{4}"/>{5}{6}{7}</svg>)",
      paper.width, paper.height, sample.width * scale, sample.height * scale, image, predicted_lines,
      true_lines, tags);
}

bool has_own_name(const BoxClass& each, std::size_t label) {
  return each.name != fmt::format("class {}", label);
}

/// "AP at IoU 0.5" for "ap50".
std::string precision_header(const std::string& key) {
  if (key == "ap50_95") return "AP at IoU 0.5:0.95";
  return key.starts_with("ap") ? fmt::format("AP at IoU {:g}", std::strtod(key.c_str() + 2, nullptr) / 100)
                               : key;
}

}  // namespace

Table precision_table(const EvaluationRecord& record) {
  Table table{.title = "Average precision by class", .headers = {"class", "true boxes"}, .rows = {}};
  const auto measured =
      std::ranges::find_if(record.box_classes, [](const BoxClass& each) { return !each.precisions.empty(); });
  if (measured == record.box_classes.end()) return table;
  for (const auto& [key, value] : measured->precisions) table.headers.push_back(precision_header(key));
  for (const BoxClass& each : record.box_classes) {
    const std::size_t label = table.rows.size();
    std::vector<std::string> row{
        has_own_name(each, label) ? fmt::format("{}: {}", label, each.name) : each.name,
        fmt::format("{:.0f}", each.boxes)};
    for (const auto& [key, value] : each.precisions) row.push_back(fmt::format("{:.3f}", value));
    row.resize(table.headers.size(), "-");
    table.rows.push_back(std::move(row));
  }
  return table;
}

std::string boxes_legend(const EvaluationRecord& record) {
  std::set<double> drawn;
  for (const ShownSample& sample : record.samples)
    for (const ShownBox& box : sample.boxes) drawn.insert(box.label);
  std::string classes;
  for (std::size_t i = 0; i < record.box_classes.size(); ++i)
    if (drawn.contains(static_cast<double>(i)) && has_own_name(record.box_classes[i], i))
      classes += fmt::format("{}<strong>{}</strong> {}", classes.empty() ? "" : " · ", i,
                             html_text(record.box_classes[i].name));
  const auto key = [](bool predicted, const char* tag, double width) {
    return R"(<svg viewBox="0 0 112 20" style="width:112px;vertical-align:middle" aria-hidden="true">)" +
           box_outline({2, 2, 28, 16}, predicted) + box_tag({36, 4, width, kTagHeight}, tag, predicted) +
           "</svg>";
  };
  return "<p>True box " + key(false, "class", 32) + " Prediction " + key(true, "class: score", 68) + "<br>" +
         classes + "</p>\n";
}

std::string boxes_figure(const ShownSample& sample) {
  const auto predicted =
      std::ranges::count_if(sample.boxes, [](const ShownBox& box) { return box.score.has_value(); });
  const std::string shown = sample.pictures.empty() ? "" : html_text(sample.pictures.front().first) + " · ";
  return fmt::format(
      "<figure>{}<figcaption>{}{} true and {} predicted boxes<br><small>loss {:.2g} · "
      "{}</small></figcaption></figure>\n",
      boxes_svg(sample), shown, std::ssize(sample.boxes) - predicted, predicted, sample.loss,
      html_text(sample.place));
}

}  // namespace lockstep::report
