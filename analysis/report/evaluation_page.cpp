#include "analysis/report/evaluation_page.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>
#include <numeric>

#include "analysis/report/escape.h"
#include "analysis/report/evaluation_boxes.h"

namespace lockstep::report {

namespace {

constexpr std::size_t kMostRows = 40;      ///< classes in the table
constexpr std::size_t kMostCells = 120;    ///< classes in the matrix
constexpr std::size_t kMostNumbered = 20;  ///< of which cells can hold numbers
constexpr std::size_t kLongestName = 16;
constexpr std::size_t kMostFields = 10;

double share(double part, double all) { return all > 0 ? part / all : 0; }

/// At most so many characters, which are not cut themselves.
std::string shortened(const std::string& name) {
  std::size_t characters = 0, at = 0;
  while (at < name.size() && characters < kLongestName) {
    ++at;
    while (at < name.size() && (static_cast<unsigned char>(name[at]) & 0xC0) == 0x80) ++at;
    ++characters;
  }
  return at < name.size() ? name.substr(0, at) + "…" : name;
}

std::size_t longest_name(const std::vector<std::string>& names) {
  std::size_t longest = 0;
  for (const std::string& name : names) longest = std::max(longest, std::min(kLongestName + 1, name.size()));
  return longest;
}

std::string class_row(const ClassResult& each) {
  const double right = 100 * share(each.right, each.samples);
  const std::string taken = each.confused_with.empty()
                                ? "-"
                                : fmt::format("{} ({:.1f} %)", html_text(each.confused_with),
                                              100 * share(each.taken, each.samples));
  return fmt::format(
      "<tr><td>{}</td><td>{:.0f}</td><td>{:.1f} %</td><td><svg class=\"bar\" viewBox=\"0 0 100 10\" "
      "preserveAspectRatio=\"none\" aria-hidden=\"true\"><path d=\"M0 0h100v10H0z\" fill=\"#ddd\"/><path "
      "d=\"M0 "
      "0h{:.1f}v10H0z\" fill=\"#0072b2\"/></svg></td><td class=\"words\">{}</td></tr>\n",
      html_text(each.name), each.samples, right, right, taken);
}

/// Where there are many classes, the worst ones.
std::string class_table(const EvaluationRecord& record) {
  std::vector<ClassResult> results = class_results(record);
  std::erase_if(results, [](const ClassResult& each) { return each.samples == 0; });
  std::string title = "Accuracy by class";
  if (results.size() > kMostRows) {
    title += fmt::format(": the worst {} of {}", kMostRows, results.size());
    std::ranges::stable_sort(results, {},
                             [](const ClassResult& each) { return share(each.right, each.samples); });
    results.resize(kMostRows);
  }
  std::string rows;
  for (const ClassResult& each : results) rows += class_row(each);
  return "<p class=\"title\">" + title +
         "</p><div class=\"table\"><table><tr><th>class</th><th>samples</th><th>accuracy</th><th></th><th "
         "class=\"words\">most often confused with</th></tr>\n" +
         rows + "</table></div>\n";
}

/// From white to dark blue, which grey print keeps apart too.
std::string shade(double part) {
  const auto mix = [&](int dark) {
    return static_cast<int>(std::lround(255 + (dark - 255) * std::sqrt(part)));
  };
  return fmt::format("#{:02x}{:02x}{:02x}", mix(0x08), mix(0x30), mix(0x6b));
}

/// Where names and cells of a matrix lie; it is as high as wide.
struct MatrixPaper {
  static constexpr double kSide = 640, kCharacter = 6.5;
  double names, cell, font;
  explicit MatrixPaper(const std::vector<std::string>& classes)
      : names(14 + kCharacter * static_cast<double>(longest_name(classes))),
        cell((kSide - names) / static_cast<double>(classes.size())),
        font(std::min(12.0, 0.85 * cell)) {}
  [[nodiscard]] double middle(std::size_t place) const {
    return names + cell * (static_cast<double>(place) + 0.5);
  }
};

std::string matrix_row(const std::vector<double>& row, std::size_t label, const MatrixPaper& paper) {
  const double all = std::accumulate(row.begin(), row.end(), 0.0), y = paper.middle(label);
  std::string text;
  for (std::size_t said = 0; said < row.size(); ++said) {
    const double part = share(row[said], all), x = paper.middle(said);
    if (part <= 0) continue;
    text += fmt::format("<rect x=\"{:.1f}\" y=\"{:.1f}\" width=\"{:.1f}\" height=\"{:.1f}\" fill=\"{}\"/>",
                        x - paper.cell / 2, y - paper.cell / 2, paper.cell, paper.cell, shade(part));
    if (row.size() <= kMostNumbered && part >= 0.005)
      text += fmt::format(
          "<text x=\"{:.1f}\" y=\"{:.1f}\" text-anchor=\"middle\" style=\"fill:{}\">{:.0f}</text>", x,
          y + paper.font / 3, part > 0.2 ? "#fff" : "#000", 100 * part);
  }
  return text;
}

std::string sample_text(const ShownSample& sample) {
  std::string text;
  for (const auto& [name, png] : sample.pictures)
    text += fmt::format("<div><img src=\"data:image/png;base64,{}\" alt=\"{}\">{}</div>", png,
                        html_text(name), sample.pictures.size() > 1 ? "<br>" + html_text(name) : "");
  if (!text.empty()) text = "<div class=\"pictures\">" + text + "</div>";
  std::string cells;
  for (std::size_t i = 0; i < std::min(kMostFields, sample.fields.size()); ++i)
    cells += "<tr><td>" + html_text(sample.fields[i].first) + "</td><td>" +
             html_text(sample.fields[i].second) + "</td></tr>";
  if (!cells.empty()) text += "<table>" + cells + "</table>";
  if (sample.fields.size() > kMostFields)
    text += fmt::format("and {} more columns", sample.fields.size() - kMostFields);
  return text;
}

std::string sample_figure(const ShownSample& sample) {
  if (sample.height > 0 && sample.width > 0) return boxes_figure(sample);
  std::string words;
  if (!sample.said.empty()) words = "<strong>" + html_text(sample.said) + "</strong><br>";
  if (sample.wrong) words += "✗ true: " + html_text(sample.target) + "<br>";
  if (!sample.wrong && !sample.said.empty()) words += "true: " + html_text(sample.target) + "<br>";
  return "<figure>" + sample_text(sample) + "<figcaption>" + words +
         fmt::format("<small>loss {:.2g} · {}</small></figcaption></figure>\n", sample.loss,
                     html_text(sample.place));
}

/// The darker a token, the less it was expected.
std::string text_figure(const ShownSample& sample) {
  double most = 1;
  for (const auto& [text, loss] : sample.tokens) most = std::max(most, loss);
  std::string tokens;
  for (const auto& [text, loss] : sample.tokens)
    tokens += fmt::format("<span style=\"background:rgba(230,159,0,{:.2f})\" title=\"loss {:.2f}\">{}</span>",
                          std::clamp(loss / most, 0.0, 1.0), loss, html_text(text));
  return "<p class=\"tokens\">" + tokens + "</p><p><small>" + html_text(sample.place) +
         fmt::format(", mean loss {:.3g}</small></p>\n", sample.loss);
}

std::string samples_of(const EvaluationRecord& record, bool hardest, const std::string& title) {
  std::string figures, texts;
  for (const ShownSample& sample : record.samples) {
    if (sample.hardest != hardest) continue;
    (sample.tokens.empty() ? figures : texts) +=
        sample.tokens.empty() ? sample_figure(sample) : text_figure(sample);
  }
  const bool wide = std::ranges::any_of(record.samples, [](const ShownSample& sample) {
    return sample.pictures.size() > 1 || sample.height > 0;
  });
  if (!figures.empty())
    figures = std::string("<div class=\"samples") + (wide ? " wide" : "") + "\">" + figures + "</div>\n";
  if (!figures.empty() && !record.box_classes.empty()) figures = boxes_legend(record) + figures;
  if (!texts.empty()) texts += "<p>Darker tokens have a higher loss.</p>\n";
  return figures.empty() && texts.empty() ? "" : "<p class=\"title\">" + title + "</p>" + figures + texts;
}

}  // namespace

std::string confusion_svg(const EvaluationRecord& record) {
  const std::size_t classes = record.classes.size();
  if (classes < 2 || classes > kMostCells) return "";
  const MatrixPaper paper(record.classes);
  std::string text;
  for (std::size_t label = 0; label < classes; ++label) {
    const std::string name = html_text(shortened(record.classes[label]));
    const double middle = paper.middle(label) + paper.font / 3;
    text += fmt::format(
        "<text x=\"{0:.1f}\" y=\"{1:.1f}\" text-anchor=\"end\">{2}</text><text transform=\"translate({1:.1f} "
        "{0:.1f}) rotate(-90)\">{2}</text>\n",
        paper.names - 6, middle, name);
    text += matrix_row(record.confusion[label], label, paper);
  }
  return fmt::format(
             "<svg viewBox=\"0 0 {0:g} {0:g}\" role=\"img\" aria-label=\"Confusion matrix\" "
             "style=\"font-size:{1:.1f}px\">\n",
             MatrixPaper::kSide + 2, paper.font) +
         text +
         fmt::format("<path d=\"M{0:g} {0:g}H{1:g}V{1:g}H{0:g}z\" fill=\"none\" stroke=\"#777\"/></svg>\n",
                     paper.names, MatrixPaper::kSide);
}

std::string evaluation_part(const EvaluationRecord& record, const std::string& run) {
  if (record.classes.empty() && record.samples.empty() && record.box_classes.empty()) return "";
  std::string text = "<h2>Last evaluation" + (run.empty() ? "" : " of " + html_text(run)) +
                     (record.weights.empty() ? "" : ": " + html_text(record.weights)) + "</h2>\n";
  if (!record.classes.empty()) text += class_table(record);
  if (const Table table = precision_table(record); !table.rows.empty()) text += html_table(table);
  if (const std::string matrix = confusion_svg(record); !matrix.empty())
    text += "<p class=\"title\">Confusion matrix</p><div class=\"table\"><figure class=\"matrix\">" + matrix +
            "<figcaption>Rows are true classes and columns are predicted classes, in percent of each "
            "row.</figcaption></figure></div>\n";
  return text + samples_of(record, false, "Samples") +
         samples_of(record, true, "Samples with the largest losses");
}

}  // namespace lockstep::report
