// A workload whose model is named by a config with config_schema(). Besides training, it does for every
// command the part that depends on the kind of model, so that the commands need not know the kind.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "data/loader/loader.h"
#include "trainer/run/workload.h"
#include "trainer/step/replica.h"

namespace lockstep::trainer {

/// What a model needs from the build, the job and the config. Known without loading it.
struct ModelNeeds {
  bool builtin_kernels = false;            ///< it computes with Lockstep's kernels for the device
  bool cudnn = false;                      ///< on a GPU, those include cuDNN's
  bool data_files = false;                 ///< it cannot bring its own dataset
  std::optional<std::string> python = {};  ///< the interpreter in which the command must run
  std::int64_t loader_processes = 0;
  int cpu_bucket_mib = 0;  ///< a better default for exchange.bucket_mib on CPUs; 0: none
};

struct ModelUse {
  enum class Purpose : std::uint8_t {
    train,  ///< also dry runs and forecasts
    evaluate,
    infer,  ///< prediction and export, which work without the dataset
    check,  ///< only import the code
  };
  Purpose purpose = Purpose::train;
  std::string run = {};   ///< the run directory that is resumed or evaluated, if any
  bool run_copy = false;  ///< use the run's copy of the code even if the original exists
};

/// The samples that a model is built for.
struct ModelInputs {
  const data::LoaderSpec* samples = nullptr;  ///< null if they come from the model's own dataset
  const data::DataSource* source = nullptr;   ///< null if there is no data to run the model on
};

/// The cost of one microbatch, for --dry-run and forecasts.
struct ModelProfile {
  double forward_flops = 0, backward_flops = 0;
  double recomputed_flops = 0;  ///< by activation checkpointing
  double activation_bytes = 0;
  double other_weight_bytes = 0;        ///< outside the parameter store
  std::map<std::string, double> ready;  ///< per parameter: the fraction of backward before its gradient
  std::string table;                    ///< of the operations or the parameters
  std::string recomputed;               ///< a line on activation checkpointing; may be empty
};

/// "1.5 MiB", as in those tables.
[[nodiscard]] std::string memory_text(double bytes);

struct TrainedWeights {
  std::string file;                                   ///< empty: the initial weights
  std::function<void(const std::string&)> note = {};  ///< receives notes on loading them; may be empty
};

struct PredictionOptions {
  std::string output;                                 ///< as make_prediction_writer(); empty: the terminal
  std::function<void(const std::string&)> note = {};  ///< receives notes on loading the weights
  std::optional<double> min_score = {};               ///< of detections; none: kShownScore
};

struct ExportOptions {
  std::string checkpoint;  ///< or run directory
  std::string run;         ///< run directory with the dataset schema, which may be absent
  std::string out;
  /// "safetensors", "hdf5", "transformers", "torch" or "peft"; empty: by the name of `out`.
  std::string format;
};

/// The defaults are those of a built-in model. For a model that only its own program has (`external`), they
/// export checkpoints and reject everything else.
class ConfiguredWorkload : public Workload {
 public:
  /// `config` must outlive the workload.
  explicit ConfiguredWorkload(const Config& config) : config_(config) {}

  [[nodiscard]] std::map<std::string, std::string> recipe() const override;
  [[nodiscard]] virtual ModelNeeds needs() const;
  /// Loads the model's code, if it has any. Call it before MPI starts, because it may fork data workers,
  /// which is unsafe later on InfiniBand. The methods below throw its errors, when ranks can agree on them.
  virtual void load(const ModelUse& /*use*/) const {}
  /// Checks as much as a login node can. Throws what training would throw for the model or the data, and
  /// returns the settings that conflict with the model.
  [[nodiscard]] virtual std::vector<Error> check(const RunPlan& plan, int ranks) const;

  /// Whether the model brings its own dataset in place of HDF5 files.
  [[nodiscard]] virtual bool has_own_data() const { return false; }
  /// Collective. Opens that dataset in an order that lets it build a cache. Without this call, own_source()
  /// opens it.
  virtual void open_own_data(comm::World& /*world*/, comm::Control& /*control*/) const {}
  /// Null if it does not. Throws Fault::config if there is no other data either.
  [[nodiscard]] virtual std::unique_ptr<data::DataSource> own_source(bool /*training*/) const {
    return nullptr;
  }

  /// Builds the model in this process, outside a run. With `weights`, throws Fault::checkpoint if they belong
  /// to a different model.
  [[nodiscard]] virtual Replica make_replica(const ModelInputs& inputs, const models::ModuleOptions& options,
                                             const TrainedWeights& weights) const;
  /// `planned` is the newest replica that was made with ModuleOptions::plan_only.
  [[nodiscard]] virtual ModelProfile profile(const Replica& planned) const;

  /// Requires has_own_data(); other inputs are read by Lockstep (prediction_run.h). `inputs` are files,
  /// directories or names of splits. Returns the number of predictions.
  [[nodiscard]] virtual std::int64_t predict_own(const std::string& /*weights*/,
                                                 const std::vector<std::string>& /*inputs*/,
                                                 const PredictionOptions& /*options*/) const {
    throw Error(Fault::internal, "the model has no dataset of its own to predict on");
  }
  /// Writes the weights under the names of the model's ecosystem, together with class names and
  /// normalisation, or tokenizer and config. Returns the number of tensors. Throws Fault::config for an
  /// unsupported format, and Fault::checkpoint if the file cannot be written.
  [[nodiscard]] virtual std::size_t export_weights(const ExportOptions& options) const;
  /// The model's messages for the log since the last call.
  [[nodiscard]] virtual Messages take_notes() const { return {}; }

 protected:
  [[nodiscard]] const Config& config() const noexcept { return config_; }

 private:
  const Config& config_;
};

}  // namespace lockstep::trainer
