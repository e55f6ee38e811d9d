#include "trainer/builtin/workload.h"

#include <algorithm>
#include <filesystem>

#include "data/loader/read_summary.h"
#include "data/loader/sample_inputs.h"
#include "data/schema/open_samples.h"
#include "models/graph/whitening.h"
#include "trainer/builtin/data_sets.h"
#include "trainer/builtin/examples.h"
#include "trainer/builtin/graph_replica.h"
#include "trainer/builtin/host_files.h"
#include "trainer/builtin/mean_teacher.h"
#include "trainer/builtin/saved_schema.h"
#include "trainer/builtin/shared_survey.h"
#include "trainer/builtin/stage_in.h"
#include "trainer/checkpoint/state_broadcast.h"
#include "trainer/setup/evaluation_settings.h"
#include "trainer/setup/parts.h"

namespace lockstep::trainer {

namespace {

/// Stored in checkpoints, so it omits directories, which change when a run is moved.
std::string evaluation_name(const Options& eval) {
  std::string name = eval.text("split");
  for (const std::string& file : eval.texts("files"))
    name += " " + std::filesystem::path(file).filename().string();
  return name;
}

class BuiltinWorkload final : public ConfiguredWorkload {
 public:
  explicit BuiltinWorkload(const Config& config)
      : ConfiguredWorkload(config), settings_(config.section("data")) {}

  [[nodiscard]] WorkloadTraits traits() const override {
    constexpr std::string_view kKey = "synchronised_norm";
    const std::string model = config().part_name("model");
    const Options settings = config().part("model");
    const bool declared = std::ranges::any_of(models::models().rows(), [&](const auto& row) {
      return row.name == model && std::ranges::count(row.settings, kKey, &Setting::key) > 0;
    });
    return {.synchronised_norm =
                declared && settings.boolean(kKey) ? "model." + model + "." + std::string(kKey) : "",
            .rank_dependent_order = shards("data") != nullptr               ? "shards on the hosts"
                                    : settings_.text("sharding") == "files" ? "data.sharding=files"
                                                                            : "",
            .check = [&recipe = config()] {
              static_cast<void>(configured_model(recipe));
              static_cast<void>(uses_pseudo_labels(recipe));
            }};
  }

  [[nodiscard]] std::string survey(comm::Control& control, const std::string& resumed,
                                   const std::function<std::string()>& asked_to_stop) override {
    files_.emplace(config(), control, resumed);
    return survey_.make(config(), control, resumed, asked_to_stop);
  }

  void open(comm::World& world, Device device) override {
    device_ = device;
    const Config& own = files_ ? files_->config() : config();
    stage_in_.emplace(own, world);
    train_set_ = open_dataset(stage_in_->config(), shards("data"));
    const bool own_files = !config().section("eval").texts("files").empty();
    const data::Hosts* const evaluators = shards(own_files ? "eval" : "data");
    if (evaluates(config()))
      eval_set_ = evaluators != nullptr ? open_evaluation_shard(own, *train_set_, *evaluators, own_files)
                                        : open_evaluation_set(stage_in_->config(), *train_set_);
    training_.emplace(training_source(own, *train_set_)).keep_images_on(device);
    if (shards("data") != nullptr) training_->join_hosts(*shards("data"));
    if (!evaluates(config())) return;
    // A host without evaluation samples runs empty microbatches, which are padded with training samples.
    evaluation_.emplace(eval_set_ ? *eval_set_ : *train_set_, settings_,
                        data::DatasetSource::Use{.name = evaluation_name(config().section("eval"))});
    if (evaluators != nullptr) evaluation_->join_hosts(*evaluators, eval_set_ != nullptr);
  }

  [[nodiscard]] const data::DataSource& training_data() const override { return *training_; }
  [[nodiscard]] const data::DataSource& evaluation_data() const override {
    return evaluation_ ? *evaluation_ : *training_;
  }

  [[nodiscard]] std::map<std::string, std::string> recipe() const override {
    std::map<std::string, std::string> own = ConfiguredWorkload::recipe();
    own["loss"] = with_origin(config().part_name("loss"), set_by_user(config(), "loss"));
    if (eval_set_ && config().section("eval").texts("files").empty())
      own["split"] = with_origin(eval_set_->fact(data::kSplitName), set_by_user(config(), "eval.split"));
    return own;
  }

  std::unique_ptr<models::Module> make_module(const models::ModuleOptions& options) override {
    auto made = make_graph_module(config(), training_->samples(), options);
    graph_ = &made->executor().graph();
    return made;
  }

  /// Sets the initial weights that depend on the training data (models/graph/whitening.h).
  void initialise(ParameterStore& store, comm::Control& control) override {
    stage_in_->release();
    const std::int64_t samples = graph_ != nullptr ? models::samples_to_whiten(*graph_) : 0;
    if (samples == 0) return;
    if (control.rank() == 0)
      models::whiten_inputs(*graph_, data::evenly_spaced_inputs(*train_set_, settings_, samples), store);
    for (const models::ParameterSpec& spec : graph_->parameters())
      if (spec.init.kind == models::Init::Kind::whitening) broadcast_tensor(spec.name, store, control);
  }

  [[nodiscard]] Messages check_weights(const std::string& weights) const override {
    const std::string difference = schema_mismatch(weights, *train_set_, settings_);
    return {difference.empty() ? "" : difference + "; the weights were trained on the latter",
            normalisation_mismatch(weights, *train_set_, settings_)};
  }

  /// Other classes, tokens or columns are an error; another normalisation is only reported.
  [[nodiscard]] Messages check_resume(const std::string& run, comm::Control& control) const override {
    const auto on_rank_zero = [&](auto compare) {
      return control.broadcast(control.rank() == 0 ? compare(run, *train_set_, settings_) : std::string());
    };
    const std::string ignored =
        control.broadcast(control.rank() == 0 ? ignored_settings(run, settings_, true) : "");
    if (!ignored.empty()) throw Error(Fault::config, ignored, "add these options to the command");
    if (const std::string difference = on_rank_zero(schema_mismatch); !difference.empty()) {
      throw Error(
          Fault::data, difference,
          "restore the original dataset, or start a new run from these weights: --set init.weights=" + run);
    }
    return {on_rank_zero(normalisation_mismatch)};
  }

  [[nodiscard]] data::ReadSummary read_summary() const override {
    return data::summarise_reading(*train_set_, settings_, {.evaluated = eval_set_.get()});
  }

  Messages start(const std::string& run_directory, int rank) override {
    if (rank == 0) survey_.store(run_directory);
    if (rank == 0 && files_) files_->store(run_directory);
    if (rank == 0) write_saved_schema(run_directory, *train_set_, settings_);
    if (evaluation_) evaluation_->keep_images_on(device_);  // in the memory that training has left
    Messages messages = data_notes(*train_set_, eval_set_ ? *eval_set_ : *train_set_);
    messages.insert(messages.begin(), stage_in_->text());
    if (files_) messages.insert(messages.begin(), files_->notes().begin(), files_->notes().end());
    if (const std::string& note = training_->samples().augment_note; !note.empty()) messages.push_back(note);
    messages.push_back(pseudo_label_warning(config(), *train_set_));
    return messages;
  }

  [[nodiscard]] std::unique_ptr<ExampleObserver> observe_examples(std::int64_t microbatches) const override {
    if (!eval_set_) return nullptr;
    return std::make_unique<ExampleCollector>(*eval_set_, evaluation_->samples(), settings_, microbatches);
  }

 private:
  [[nodiscard]] const data::Hosts* shards(const char* section) const {
    return files_ ? files_->shards(section) : nullptr;
  }

  std::optional<HostFiles> files_;
  Options settings_;
  Device device_;
  SharedSurvey survey_;
  std::optional<StageIn> stage_in_;
  std::unique_ptr<data::Dataset> train_set_,
      eval_set_;  ///< the latter is null if this host evaluates nothing
  std::optional<data::DatasetSource> training_, evaluation_;
  const models::Graph* graph_ = nullptr;  ///< owned by the module
};

}  // namespace

std::unique_ptr<ConfiguredWorkload> builtin_workload(const Config& config) {
  return std::make_unique<BuiltinWorkload>(config);
}

}  // namespace lockstep::trainer
