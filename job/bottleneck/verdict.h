// Names what limits the speed of a run, for `lockstep run` and `lockstep train` alike. It measures what
// each possible cause costs, and rule.h selects the bottleneck among them.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "job/bottleneck/totals.h"
#include "job/report/run_status.h"

namespace lockstep::trainer {

/// Fewer steps give the verdict "unknown".
inline constexpr double kFewestDiagnosedSteps = 8;

/// What the diagnosis knows about a job besides its times.
struct JobFacts {
  /// Selects the settings that remedies name.
  enum class Route : std::uint8_t { script, builtin, torch_model };
  /// A compressor, measured on this machine.
  struct Compressor {
    std::string name;
    double seconds = 0;  ///< to encode and decode all gradients
    double ratio = 1;    ///< uncompressed bytes / bytes sent
  };
  /// When `lockstep train` saves and evaluates. An interval of 0 is off.
  struct Intervals {
    std::int64_t total_steps = 0;
    std::int64_t save_steps = 0;        ///< checkpoint.every_steps
    double save_minutes = 0;            ///< checkpoint.every_minutes
    std::int64_t evaluation_steps = 0;  ///< each evaluation begins with a save
    bool evaluates_by_epochs = false;   ///< eval.every_epochs has set `evaluation_steps`
  };

  Route route = Route::script;
  std::vector<std::string> hosts;  ///< by rank
  bool gpu = false;
  /// The time of a phase that cannot be measured counts as another phase.
  bool knows_data = true, knows_forward = true, knows_backward = true, knows_wait = true;
  double parameters = 0, tensors = 0;        ///< that the optimizer updates; 0: unknown
  double gradient_values = 0;                ///< that a compressor could apply to; 0: none
  int reductions_per_step = 1;               ///< backward passes that all-reduce their gradients
  bool own_collectives = false;              ///< most waiting is outside forward, backward and the optimizer
  std::vector<Compressor> compressors = {};  ///< that the job could switch to
  std::string sending_less = {};             ///< further settings with which a script would send less
  std::string traffic = {};                  ///< what a script's step sends; may be empty
  bool can_accumulate = true;                ///< gradient accumulation is unused, and would save the wait
  bool is_attached = false;                  ///< another launcher has started the script
  bool selects_compressor = false;           ///< it has compress.name=auto
  std::string balancing = {};                ///< how to give a slow rank fewer samples; may be empty
  std::vector<std::string> settings = {};    ///< the costly settings in use; see setting_advice()
  int slurm_cpus = 0;                        ///< per rank; 0 outside a Slurm job
  Intervals intervals = {};
};

/// Pure. `facts` has a host for each rank of `totals`.
[[nodiscard]] Verdict verdict_on(const Totals& totals, const JobFacts& facts);

}  // namespace lockstep::trainer
