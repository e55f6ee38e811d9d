// A subcommand of `lockstep`: its name, one line for the overview, and what it does. Adding one is a file and
// a row in dispatch.cpp's table.
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "comm/transport.h"
#include "comm/transport/mpi_options.h"
#include "comm/worlds.h"
#include "core/config/options.h"
#include "core/system/launcher.h"

namespace lockstep::cli {

/// What a command is given: the words after its name, and MPI when it asks for it.
class Context {
 public:
  Context(int argc, char** argv) : argc_(argc), argv_(argv), arguments_(argv, argv + argc) {}
  /// argv[0] is "lockstep <command>".
  [[nodiscard]] int argc() const noexcept { return argc_; }
  [[nodiscard]] char** argv() const noexcept { return argv_; }
  /// All arguments from the command's name on, whatever shift() has taken.
  [[nodiscard]] const std::vector<std::string>& arguments() const noexcept { return arguments_; }
  /// Replaces the arguments for the ranks that this process starts. argv() does not change.
  void replace_arguments(std::vector<std::string> arguments) { arguments_ = std::move(arguments); }
  /// Takes the first word away: what follows belongs to a command of the command.
  void shift() {
    --argc_;
    ++argv_;
  }
  /// Starts MPI on first use; collective.
  [[nodiscard]] comm::World& world();
  /// The same, with run.deadline_s as the timeout.
  [[nodiscard]] comm::World& world(const Config& config);
  /// From now on, outcome.json in `directory` describes this launch, even if that fails before it has locked
  /// the directory. Call it before MPI or Python starts.
  void begin_run(const std::string& directory);
  /// Empty unless begin_run() was called.
  [[nodiscard]] const std::string& run_directory() const noexcept { return run_directory_; }
  /// Rank of this process; before world() was called the one that the launcher told it.
  [[nodiscard]] int rank() const { return world_ ? world_->rank() : read_launch().rank; }
  /// For work that one process does. True in the first; the second tells that the others do nothing.
  [[nodiscard]] bool works_alone() const;
  [[nodiscard]] const comm::World* started() const noexcept { return world_.get(); }
  /// Ends MPI in order; call when all ranks have done their work.
  void finish() { world_.reset(); }

 private:
  int argc_;
  char** argv_;
  std::vector<std::string> arguments_;
  std::unique_ptr<comm::World> world_;
  std::string run_directory_;
};

/// Gives the start and the end of MPI a timeout. That of the start is recorded in `run_directory`, unless it
/// is empty, and in LOCKSTEP_ERROR_FILE.
[[nodiscard]] comm::MpiOptions job_mpi_options(double deadline_s, const std::string& run_directory);

struct Command {
  std::string_view name;
  std::string_view summary;
  int (*run)(Context& context);  ///< returns the exit code; throws Error
};

extern const Command kBench, kCheck, kData, kDoctor, kEval, kExport, kForecast, kGenerate, kPredict, kReport,
    kRun, kScale, kSlurm, kTrain, kWatch;

/// Runs a command line and returns its exit code. An error ends the process.
int dispatch(int argc, char** argv);

}  // namespace lockstep::cli
