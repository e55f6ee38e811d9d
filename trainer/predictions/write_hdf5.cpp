// Answers as arrays, row i for sample i: `class` and `probability` [samples, classes, ...], or `prediction`;
// beside them `file`, and `row` or `sample`. Multi-label models have `label`, 0 or 1 per class, instead of
// `class`.
#include <algorithm>
#include <filesystem>
#include <optional>
#include <system_error>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/hdf5/hdf5_file.h"
#include "trainer/predictions/prediction_writer.h"

namespace lockstep::trainer {

namespace {

Shape with_first(std::int64_t first, const Shape& shape) {
  std::vector<std::int64_t> extents{first};
  extents.insert(extents.end(), shape.extents().begin(), shape.extents().end());
  return Shape(extents);
}

class Hdf5Writer final : public PredictionWriter {
 public:
  Hdf5Writer(std::string path, const PredictionSpec& form) : form_(form), path_(std::move(path)) {
    file_ = data::Hdf5File::create(path_ + ".partial");
    file_->set_attribute("/", "format", "lockstep answers 1");
    const Shape rows = with_first(form_.samples, form_.shape);
    if (form_.classes.empty()) {
      values_ = file_->make_dataset("/prediction", Dtype::f32, rows);
      if (!form_.units.empty()) file_->set_attribute("/prediction", "units", form_.units);
      return;
    }
    const auto classes = static_cast<std::int64_t>(form_.classes.size());
    const Shape per_class = with_first(form_.samples, with_first(classes, form_.shape));
    values_ = file_->make_dataset("/probability", Dtype::f32, per_class);
    classes_ = form_.multi_label ? file_->make_dataset("/label", Dtype::u8, per_class)
                                 : file_->make_dataset("/class", Dtype::i32, rows);
  }
  Hdf5Writer(const Hdf5Writer&) = delete;
  Hdf5Writer& operator=(const Hdf5Writer&) = delete;
  ~Hdf5Writer() override {
    if (!file_) return;
    let_go();
    std::error_code ignored;
    std::filesystem::remove(path_ + ".partial", ignored);
  }

  void add(const data::Origin& origin, std::span<const float> values) override {
    const auto row = static_cast<std::int64_t>(files_.size());
    std::vector<float> numbers(values.begin(), values.end());
    values_->write_rows(row, 1, flat(std::span(numbers)));
    if (classes_ && form_.multi_label) {
      std::vector<std::uint8_t> labels(values.size());
      std::ranges::transform(values, labels.begin(), label_applies);
      classes_->write_rows(row, 1, flat(std::span(labels)));
    } else if (classes_) {
      std::vector<std::int32_t> best = best_classes(values, static_cast<std::size_t>(form_.shape.count()));
      classes_->write_rows(row, 1, flat(std::span(best)));
    }
    files_.push_back(origin.file);
    numbers_.push_back(origin.number);
  }

  void finish() override {
    file_->write_texts("/file", files_);
    if (!form_.classes.empty()) file_->write_texts("/class_names", form_.classes);
    if (!form_.numbered_by.empty())
      file_->make_dataset("/" + form_.numbered_by, Dtype::i64, Shape{form_.samples})
          .write_rows(0, form_.samples, flat(std::span(numbers_)));
    values_.reset();
    classes_.reset();
    file_->close();
    file_.reset();
    std::error_code failure;
    std::filesystem::rename(path_ + ".partial", path_, failure);
    if (failure)
      throw Error(Fault::data, "cannot write '" + path_ + "': " + failure.message(),
                  "choose another path with --output");
  }

 private:
  void let_go() {
    values_.reset();
    classes_.reset();
    file_.reset();
  }

  PredictionSpec form_;
  std::string path_;
  std::optional<data::Hdf5File> file_;
  std::optional<data::Hdf5Array> values_, classes_;
  std::vector<std::string> files_;
  std::vector<std::int64_t> numbers_;
};

}  // namespace

std::unique_ptr<PredictionWriter> predictions_as_hdf5(const std::string& path, const PredictionSpec& form) {
  return std::make_unique<Hdf5Writer>(path, form);
}

}  // namespace lockstep::trainer
