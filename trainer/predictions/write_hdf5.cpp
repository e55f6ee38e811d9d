// Answers as arrays, row i for sample i: `class` and `probability` [samples, classes, ...], or `prediction`;
// beside them `file`, and `row` or `sample`. Multi-label models have `label`, 0 or 1 per class, instead of
// `class`.
#include <algorithm>
#include <optional>

#include "trainer/predictions/output_files.h"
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
  Hdf5Writer(const std::string& path, const PredictionSpec& form) : form_(form), output_(path, form) {
    data::Hdf5File& file = output_.file();
    const Shape rows = with_first(form_.samples, form_.shape);
    if (form_.classes.empty()) {
      values_ = file.make_dataset("/prediction", form_.offset.empty() ? Dtype::f32 : Dtype::f64, rows);
      if (!form_.units.empty()) file.set_attribute("/prediction", "units", form_.units);
      return;
    }
    const auto classes = static_cast<std::int64_t>(form_.classes.size());
    const Shape per_class = with_first(form_.samples, with_first(classes, form_.shape));
    values_ = file.make_dataset("/probability", Dtype::f32, per_class);
    classes_ = form_.multi_label ? file.make_dataset("/label", Dtype::u8, per_class)
                                 : file.make_dataset("/class", Dtype::i32, rows);
  }

  void add(const data::Origin& origin, std::span<const float> values) override {
    const std::int64_t row = output_.add(origin);
    std::vector<double> numbers = form_.numbers(values);
    values_->write_rows(row, 1, flat(std::span(numbers)));
    if (classes_ && form_.multi_label) {
      std::vector<std::uint8_t> labels(values.size());
      std::ranges::transform(values, labels.begin(), label_applies);
      classes_->write_rows(row, 1, flat(std::span(labels)));
    } else if (classes_) {
      std::vector<std::int32_t> best = best_classes(values, static_cast<std::size_t>(form_.shape.count()));
      classes_->write_rows(row, 1, flat(std::span(best)));
    }
  }

  void finish() override {
    values_.reset();
    classes_.reset();
    output_.finish();
  }

 private:
  PredictionSpec form_;
  ArrayOutput output_;
  std::optional<data::Hdf5Array> values_, classes_;
};

}  // namespace

std::unique_ptr<PredictionWriter> predictions_as_hdf5(const std::string& path, const PredictionSpec& form) {
  return std::make_unique<Hdf5Writer>(path, form);
}

}  // namespace lockstep::trainer
