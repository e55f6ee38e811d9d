#include "trainer/run/workload.h"

#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"

namespace lockstep::trainer {

namespace {

class PlainWorkload final : public Workload {
 public:
  PlainWorkload(models::ModuleFactory module, const data::DataSource& training,
                const data::DataSource& evaluation, WorkloadTraits traits)
      : module_(std::move(module)),
        training_(training),
        evaluation_(evaluation),
        traits_(std::move(traits)) {}

  [[nodiscard]] WorkloadTraits traits() const override { return traits_; }
  [[nodiscard]] const data::DataSource& training_data() const override { return training_; }
  [[nodiscard]] const data::DataSource& evaluation_data() const override { return evaluation_; }
  std::unique_ptr<models::Module> make_module(const models::ModuleOptions& options) override {
    return module_(options);
  }

 private:
  models::ModuleFactory module_;
  const data::DataSource &training_, &evaluation_;
  WorkloadTraits traits_;
};

std::string feature_text(const data::Feature& feature) {
  return fmt::format("{} {}", name_of(feature.dtype), feature.shape.text()) +
         (feature.classes > 0 ? fmt::format(" with {} classes", feature.classes) : "");
}

}  // namespace

std::unique_ptr<Workload> make_workload(models::ModuleFactory module, const data::DataSource& training,
                                        const data::DataSource& evaluation, WorkloadTraits traits) {
  return std::make_unique<PlainWorkload>(std::move(module), training, evaluation, std::move(traits));
}

void check_sources(const data::DataSource& trained, const data::DataSource& evaluated) {
  const data::SourceSpec &training = trained.spec(), &evaluation = evaluated.spec();
  for (const data::SourceSpec* source : {&training, &evaluation})
    if (source->samples <= 0)
      throw Error(Fault::data, "data source '" + source->name + "' has no samples",
                  "use a split with at least one sample");
  for (const data::Feature& feature : training.features) {
    const std::string ours = feature_text(feature), theirs = feature_text(evaluation.at(feature.name));
    if (ours != theirs)
      throw Error(Fault::data,
                  fmt::format("tensor '{}' is {} in '{}', but {} in '{}'", feature.name, ours, training.name,
                              theirs, evaluation.name),
                  "preprocess both splits in the same way");
  }
}

}  // namespace lockstep::trainer
