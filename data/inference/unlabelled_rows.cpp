// Rows of new tables for a model that learned from one, encoded by the schema of the first.
#include "core/error.h"
#include "data/inference/sample_schema.h"
#include "data/inference/unlabelled_samples.h"
#include "data/io/spool.h"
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
    return static_cast<std::int64_t>(records_.size() / record_bytes());
  }
  void read(std::int64_t index, std::byte* into) const override {
    records_.read(static_cast<std::size_t>(index) * record_bytes() + sizeof(Place),
                  {into, width_ * sizeof(float)});
  }
  [[nodiscard]] Origin origin(std::int64_t index) const override {
    Place place;
    records_.read(static_cast<std::size_t>(index) * record_bytes(),
                  std::as_writable_bytes(std::span(&place, 1)));
    return {.file = paths_[place.file], .number = place.row};
  }
  [[nodiscard]] std::string_view numbered_by() const noexcept override { return "row"; }
  [[nodiscard]] std::vector<std::string> notes() const override { return notes_; }

 private:
  struct Place {
    std::size_t file = 0;
    std::int64_t row = 0;
  };
  [[nodiscard]] std::size_t record_bytes() const noexcept { return sizeof(Place) + width_ * sizeof(float); }

  void add(const std::string& path, const UnlabelledOptions& form) {
    std::vector<std::string> wanted;
    if (schema_.named)
      for (const TableColumn& column : schema_.inputs) wanted.push_back(column.name);
    const TableSurvey survey = survey_table(path,
                                            {.encoding = form.encoding,
                                             .delimiter = form.delimiter,
                                             .header = schema_.named ? "yes" : "no",
                                             .decimal = form.decimal,
                                             .missing = schema_.missing,
                                             .may_have_one_column = !schema_.named && schema_.columns == 2},
                                            wanted);
    TableEncoder encoder(schema_, survey);
    TableRows rows(path, survey.form, survey.layout);
    std::vector<float> inputs(width_);
    for (std::vector<std::string> cells; rows.next(cells);) {
      encoder.encode(cells, rows.row(), inputs);
      const Place place{paths_.size(), rows.row()};
      records_.append(std::as_bytes(std::span(&place, 1)));
      records_.append(std::as_bytes(std::span(inputs)));
    }
    paths_.push_back(path);
    std::ranges::move(encoder.notes(), std::back_inserter(notes_));
  }

  TableSchema schema_;
  std::size_t width_;
  Spool records_;  ///< the place and the features of each row
  std::vector<std::string> paths_, notes_;
};

}  // namespace

std::shared_ptr<const UnlabelledSamples> open_unlabelled_rows(const std::vector<std::string>& paths,
                                                              const SampleSchema& known,
                                                              const UnlabelledOptions& form) {
  return std::make_shared<Rows>(paths, known, form);
}

}  // namespace lockstep::data
