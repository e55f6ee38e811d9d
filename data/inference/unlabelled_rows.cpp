// Rows of new tables for a model that learned from one, encoded by the schema of the first.
#include "core/error.h"
#include "data/inference/sample_schema.h"
#include "data/inference/unlabelled_samples.h"
#include "data/table/encoder.h"

namespace lockstep::data {
namespace {

class Rows final : public UnlabelledSamples {
 public:
  Rows(const std::vector<std::string>& paths, const SampleSchema& known, const UnlabelledOptions& form)
      : schema_(TableSchema::from_text(known.fact("table"), known.files().front().path)),
        width_(static_cast<std::size_t>(schema_.features())) {
    for (const std::string& path : paths) add(path, form);
  }

  [[nodiscard]] std::int64_t size() const noexcept override {
    return static_cast<std::int64_t>(rows_.size());
  }
  void read(std::int64_t index, std::byte* into) const override {
    const auto row = std::span(inputs_).subspan(static_cast<std::size_t>(index) * width_, width_);
    std::ranges::copy(std::as_bytes(row), into);
  }
  [[nodiscard]] Origin origin(std::int64_t index) const override {
    const auto& [file, row] = rows_[static_cast<std::size_t>(index)];
    return {.file = paths_[file], .number = row};
  }
  [[nodiscard]] std::string_view numbered_by() const noexcept override { return "row"; }
  [[nodiscard]] std::vector<std::string> notes() const override { return notes_; }

 private:
  void add(const std::string& path, const UnlabelledOptions& form) {
    std::vector<std::string> wanted;
    if (schema_.named)
      for (const TableColumn& column : schema_.inputs) wanted.push_back(column.name);
    const TableSurvey survey = survey_table(path,
                                            {.encoding = form.encoding,
                                             .delimiter = form.delimiter,
                                             .header = schema_.named ? "yes" : "no",
                                             .decimal = form.decimal},
                                            wanted);
    TableEncoder encoder(schema_, survey);
    TableRows rows(path, survey.form, survey.layout);
    for (std::vector<std::string> cells; rows.next(cells);) {
      inputs_.resize(inputs_.size() + width_);
      encoder.encode(cells, rows.row(), std::span(inputs_).last(width_));
      rows_.emplace_back(paths_.size(), rows.row());
    }
    paths_.push_back(path);
    std::ranges::move(encoder.notes(), std::back_inserter(notes_));
  }

  TableSchema schema_;
  std::size_t width_;
  std::vector<float> inputs_;
  std::vector<std::pair<std::size_t, std::int64_t>> rows_;  ///< file and row of each
  std::vector<std::string> paths_, notes_;
};

}  // namespace

std::shared_ptr<const UnlabelledSamples> open_unlabelled_rows(const std::vector<std::string>& paths,
                                                              const SampleSchema& known,
                                                              const UnlabelledOptions& form) {
  return std::make_shared<Rows>(paths, known, form);
}

}  // namespace lockstep::data
