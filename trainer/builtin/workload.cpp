#include "trainer/builtin/workload.h"

#include <algorithm>
#include <cstring>
#include <filesystem>
#include <numeric>

#include <spdlog/fmt/fmt.h>

#include "core/system/host_clock.h"
#include "core/text.h"
#include "data/loader/read_summary.h"
#include "data/loader/sample_inputs.h"
#include "data/schema/files/host_union.h"
#include "data/schema/open_samples.h"
#include "models/graph/whitening.h"
#include "trainer/builtin/data_sets.h"
#include "trainer/builtin/examples.h"
#include "trainer/builtin/graph_replica.h"
#include "trainer/builtin/host_files.h"
#include "trainer/builtin/mean_teacher.h"
#include "trainer/builtin/saved_schema.h"
#include "trainer/builtin/scattered_part.h"
#include "trainer/builtin/shared_survey.h"
#include "trainer/builtin/stage_in.h"
#include "trainer/checkpoint/state_broadcast.h"
#include "trainer/setup/evaluation_settings.h"
#include "trainer/setup/host_shards.h"
#include "trainer/setup/parts.h"
#include "trainer/setup/placement.h"
#include "trainer/setup/synchronisation.h"

namespace lockstep::trainer {

namespace {

/// Stored in checkpoints, so it omits directories, which change when a run is moved.
std::string evaluation_name(const Options& eval) {
  std::string name = eval.text("split");
  for (const std::string& file : eval.texts("files"))
    name += " " + std::filesystem::path(file).filename().string();
  return name;
}

constexpr std::string_view kNormKey = "synchronised_norm";

/// The full name of that setting; empty unless the config has a built-in model that declares it.
std::string norm_key(const Config& config) {
  const std::string model = config.part_name("model");
  const bool declared = std::ranges::any_of(models::models().rows(), [&](const auto& row) {
    return row.name == model && std::ranges::count(row.settings, kNormKey, &Setting::key) > 0;
  });
  return declared ? "model." + model + "." + std::string(kNormKey) : "";
}

void check_scatter(const Options& settings, const data::DatasetSource& samples, int ranks) {
  const auto reject_if = [](bool conflict, const std::string& why, const char* hint) {
    if (conflict) throw Error(Fault::config, "data.scatter " + why, hint);
  };
  constexpr const char* kCopy = "remove it, so that data.stage_in copies the files";
  reject_if(settings.text("stage_in").empty(), "needs data.stage_in",
            "set that to a directory on a node-local disk");
  reject_if(samples.samples().input_dtype == Dtype::i32, "cannot divide a text, whose samples overlap",
            kCopy);
  reject_if(samples.spec().samples < ranks, "needs a sample for every rank", kCopy);
}

class BuiltinWorkload final : public ConfiguredWorkload {
 public:
  explicit BuiltinWorkload(const Config& config)
      : ConfiguredWorkload(config), settings_(config.section("data")) {}

  [[nodiscard]] WorkloadTraits traits() const override {
    const bool synchronises = !norm_key(config()).empty() && model_config().part("model").boolean(kNormKey);
    return {.synchronised_norm = synchronises ? norm_key(config()) : "",
            .rank_dependent_order = shards("data") != nullptr               ? "shards on the hosts"
                                    : settings_.boolean("scatter")          ? "data.scatter"
                                    : settings_.text("sharding") == "files" ? "data.sharding=files"
                                                                            : "",
            .check = [&recipe = config()] {
              static_cast<void>(configured_model(recipe));
              static_cast<void>(uses_pseudo_labels(recipe));
            }};
  }

  [[nodiscard]] std::string survey(comm::Control& control, const std::string& resumed,
                                   const std::function<std::string()>& asked_to_stop) override {
    files_.emplace(config(), control, EarlierRun{resumed});
    return survey_.make(config(), control, resumed, asked_to_stop);
  }

  void open(comm::World& world, Device device) override {
    device_ = device;
    stage_in_.emplace(files_ ? files_->config() : config(), world, files_ ? files_->holding() : std::nullopt);
    const auto open_data = [&] {
      open_sets(stage_in_->config());
      if (shards("data") != nullptr) inspect_union(*shards("data"));
    };
    files_ ? files_->run_on_hosts(open_data) : open_data();
    if (settings_.boolean("scatter")) scatter(world);
    training_->keep_images_on(device);
    choose_norm(world.size());
  }

  [[nodiscard]] bool has_compared_copies(double patience_s) override {
    return !files_ || files_->has_compared_copies(patience_s);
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
    auto made = make_graph_module(model_config(), training_->samples(), options);
    graph_ = &made->executor().graph();
    return made;
  }

  /// Sets the initial weights that depend on the training data (models/graph/whitening.h).
  void initialise(ParameterStore& store, comm::Control& control) override {
    stage_in_->release();
    const std::int64_t samples = graph_ != nullptr ? models::samples_to_whiten(*graph_) : 0;
    if (samples == 0) return;
    const data::Hosts* const hosts = shards("data");
    std::vector<float> inputs;
    if (hosts != nullptr)
      files_->run_on_hosts([&] { inputs = inputs_of_hosts(*hosts, samples); });
    else if (control.rank() == 0)
      inputs = data::evenly_spaced_inputs(*train_set_, settings_, samples);
    if (control.rank() == 0) models::whiten_inputs(*graph_, inputs, store);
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
    data::ReadSummary summary =
        data::summarise_reading(*train_set_, settings_, {.evaluated = eval_set_.get()});
    if (union_schema_) summary.lines = union_lines_;
    return summary;
  }

  Messages start(const std::string& run_directory, int rank) override {
    if (rank == 0) survey_.store(run_directory);
    if (rank == 0 && files_) files_->store(run_directory);
    if (rank == 0)
      write_saved_schema(run_directory,
                         union_schema_ ? *union_schema_ : data::SampleSchema(*train_set_, settings_));
    if (evaluation_) evaluation_->keep_images_on(device_);  // in the memory that training has left
    Messages messages = data_notes(*train_set_, eval_set_ ? *eval_set_ : *train_set_);
    messages.insert(messages.begin(), stage_in_->text());
    messages.insert(messages.end(), notes_.begin(), notes_.end());
    if (files_) messages.insert(messages.begin(), files_->notes().begin(), files_->notes().end());
    if (const std::string& note = training_->samples().augment_note; !note.empty()) messages.push_back(note);
    messages.push_back(pseudo_label_warning(config(), *train_set_));
    return messages;
  }

  [[nodiscard]] std::unique_ptr<ExampleObserver> observe_examples(std::int64_t microbatches) const override {
    if (!eval_set_) return nullptr;
    return std::make_unique<ExampleCollector>(eval_part_ ? *eval_part_ : *eval_set_, evaluation_->samples(),
                                              settings_, microbatches);
  }

 private:
  [[nodiscard]] const data::Hosts* shards(const char* section) const {
    return files_ ? files_->shards(section) : nullptr;
  }

  [[nodiscard]] const Config& model_config() const { return with_norm_ ? *with_norm_ : config(); }
  [[nodiscard]] bool has_evaluation_files() const { return !config().section("eval").texts("files").empty(); }
  [[nodiscard]] const data::Hosts* evaluators() const {
    return shards(has_evaluation_files() ? "eval" : "data");
  }

  void make_training_source(const Config& own, const data::Dataset& samples) {
    training_.emplace(
        samples, own.section("data"),
        data::DatasetSource::Use{
            .train = true, .may_mask = may_mask(own, samples), .name = settings_.texts("files").front()});
  }
  void make_evaluation_source(const data::Dataset& samples) {
    evaluation_.emplace(samples, settings_,
                        data::DatasetSource::Use{.name = evaluation_name(config().section("eval"))});
  }

  /// Collective with shards. `own` lists the files that this rank reads.
  void open_sets(const Config& own) {
    train_set_ = open_dataset(own, shards("data"));
    if (evaluates(config()))
      eval_set_ = evaluators() != nullptr
                      ? open_evaluation_shard(own, *train_set_, *evaluators(), has_evaluation_files())
                      : open_evaluation_set(own, *train_set_);
    make_training_source(own, *train_set_);
    if (shards("data") != nullptr) training_->join_hosts(*shards("data"));
    if (!evaluates(config())) return;
    // A host without evaluation samples runs empty microbatches, which are padded with training samples.
    make_evaluation_source(eval_set_ ? *eval_set_ : *train_set_);
    if (evaluators() != nullptr) evaluation_->join_hosts(*evaluators(), eval_set_ != nullptr);
  }

  /// Collective. Learns what the log and the run directory say about the samples of all hosts.
  void inspect_union(const data::Hosts& hosts) {
    training_->compare_hosts(hosts);
    const data::HostUnion all(*train_set_, hosts);
    union_lines_ = data::summarise_reading(all, settings_).lines;
    union_schema_.emplace(all, settings_);
    shard_ = hosts.portion(train_set_->size());
  }

  /// Collective. About `count` evenly spaced inputs of the union.
  [[nodiscard]] std::vector<float> inputs_of_hosts(const data::Hosts& hosts, std::int64_t count) const {
    const std::int64_t share = hosts.index == 0 ? (count * shard_.samples + shard_.all - 1) / shard_.all : 0;
    std::vector<float> inputs =
        share > 0 ? data::evenly_spaced_inputs(*train_set_, settings_, share) : std::vector<float>();
    const std::string all = join_texts(
        hosts.gather({reinterpret_cast<const char*>(inputs.data()), inputs.size() * sizeof(float)}), "");
    inputs.resize(all.size() / sizeof(float));
    std::memcpy(inputs.data(), all.data(), all.size());
    return inputs;
  }

  /// Collective. Replaces the sources with those of this rank's scattered parts.
  void scatter(comm::World& world) {
    const double began_s = now_s();
    comm::Control control(host_collectives(config(), world));
    const std::string place = settings_.text("stage_in");
    control.run_on_all([&] { check_scatter(settings_, *training_, control.size()); });
    std::vector<std::int64_t> ranks(static_cast<std::size_t>(control.size()));
    std::iota(ranks.begin(), ranks.end(), 0);
    const data::Hosts each_rank = hosts_of(ranks_by_host(ranks), control);
    train_part_ = std::make_unique<ScatteredPart>(*train_set_, shard_, place, seed_of(config()), control);
    // Shards are on local disks already, and the evaluation of boxes reads more of the files than the
    // samples.
    if (eval_set_ && evaluators() == nullptr && !evaluation_->samples().boxes &&
        eval_set_->size() >= control.size())
      eval_part_ = std::make_unique<ScatteredPart>(*eval_set_, data::Portion{}, place, 0, control);
    run_on_hosts(control, [&] {
      make_training_source(config().with({"data.sharding=global"}), *train_part_);
      training_->join_hosts(each_rank);
      if (!eval_part_) return;
      make_evaluation_source(*eval_part_);
      evaluation_->join_hosts(each_rank);
    });
    const std::int64_t bytes = train_part_->bytes() + (eval_part_ ? eval_part_->bytes() : 0);
    notes_.push_back(
        fmt::format("scattered the samples to {} in {:.1f} s, reading them once: {} for each of {} rank(s)",
                    place, now_s() - began_s, memory_text(static_cast<double>(bytes)), control.size()));
  }

  /// Synchronises batch norm if the shards differ in kind, unless the config decides it.
  void choose_norm(int ranks) {
    const std::string &differ = training_->spec().shards_differ, key = norm_key(config());
    if (differ.empty() || key.empty() || config().part("model").boolean(kNormKey)) return;
    const models::Graph graph =
        graph_of(config(), training_->samples(), planning_options(config(), 2, ranks));
    const auto is_norm = [](const models::Node& node) {
      return std::holds_alternative<models::BatchNorm>(node.spec);
    };
    if (std::ranges::none_of(graph.nodes(), is_norm)) return;
    if (config().part("model").given(kNormKey)) {
      notes_.push_back(
          fmt::format("warning: {}, but {} is false: batch norm normalises each shard by itself, which "
                      "can ruin the model",
                      differ, key));
      return;
    }
    if (const auto conflict = norm_conflict(sync_options(config(), ranks, true), differ, key))
      throw comm::SharedError(*conflict);
    with_norm_ = config().with({key + "=true"});
    notes_.push_back(fmt::format("{}, so batch norm uses the statistics of all ranks ({})", differ, key));
  }

  std::optional<HostFiles> files_;
  Options settings_;
  Device device_;
  SharedSurvey survey_;
  std::optional<StageIn> stage_in_;
  std::unique_ptr<data::Dataset> train_set_,
      eval_set_;  ///< the latter is null if this host evaluates nothing
  std::unique_ptr<ScatteredPart> train_part_, eval_part_;  ///< with data.scatter
  std::optional<data::DatasetSource> training_, evaluation_;
  data::Portion shard_;  ///< of train_set_; this and the next two are set only with shards
  std::vector<std::string> union_lines_;
  std::optional<data::SampleSchema> union_schema_;
  std::optional<Config> with_norm_;  ///< the config, if choose_norm() has changed it
  Messages notes_;
  const models::Graph* graph_ = nullptr;  ///< owned by the module
};

}  // namespace

std::unique_ptr<ConfiguredWorkload> builtin_workload(const Config& config) {
  return std::make_unique<BuiltinWorkload>(config);
}

}  // namespace lockstep::trainer
