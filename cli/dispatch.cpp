// The `lockstep` command. Only this file prints errors and picks exit codes; a failed rank ends the whole
// job.
#include <sys/resource.h>
#include <unistd.h>

#include <algorithm>
#include <chrono>
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <exception>
#include <filesystem>
#include <iostream>
#include <new>
#include <stdexcept>
#include <string>
#include <thread>

#include "cli/command.h"
#include "cli/installation.h"
#include "cli/recipe.h"
#include "cli/run_settings.h"
#include "cli/version.h"
#include "comm/collectives.h"
#include "comm/transport/rank_loss.h"
#include "comm/worlds.h"
#include "core/device/memory.h"
#include "core/error.h"
#include "core/excerpt.h"
#include "core/system/host_name.h"
#include "core/system/hydra.h"
#include "core/system/output.h"
#include "core/text.h"
#include "job/report/outcome_file.h"
#include "job/report/run_files.h"
#include "job/usage/usage_summary.h"
#include "launch/container.h"
#include "launch/ranks/job_rank.h"
#include "launch/ranks/wrapper.h"
#include "slurm/supervisor/job_supervisor.h"

namespace lockstep::cli {

comm::World& Context::world() {
  if (!world_) world_ = comm::make_mpi_world(&argc_, &argv_);
  return *world_;
}

comm::World& Context::world(const Config& config) {
  const double deadline_s = config.section("run").real("deadline_s");
  if (!world_) world_ = comm::make_mpi_world(&argc_, &argv_, job_mpi_options(deadline_s, run_directory_));
  return *world_;
}

bool Context::works_alone() const {
  if (rank() == 1)
    std::fprintf(stderr, "this command runs in one process: rank 0 does the work and the other ranks exit\n");
  return rank() == 0;
}

namespace {

const Command* const kCommands[] = {&kTrain,   &kRun,      &kWatch,  &kCheck, &kEval,
                                    &kPredict, &kGenerate, &kExport, &kData,  &kBench,
                                    &kScale,   &kForecast, &kReport, &kSlurm, &kDoctor};

int run_wrapper(Context& context) {
  launch::RankOrder order = launch::decode_order({context.argv() + 1, context.argv() + context.argc()});
  if (order.command.front().empty()) order.command.front() = program_path();
  return launch::wrap_rank(order);
}

int run_job_supervisor(Context& context) {
  if (context.argc() == 1) return 0;
  slurm::BatchShell shell(std::cin, std::cout);
  slurm::supervise_job({context.argv() + 1, context.argv() + context.argc()}, shell,
                       launch::job_wrapper_arguments, trainer::failed_job_usage);
  return 0;
}

int run_in_container(Context& context) {
  launch::exec_deferred(program_path(), {context.argv() + 1, context.argv() + context.argc()});
}

/// Lockstep starts these commands itself, so the help does not list them.
const Command kInternalCommands[] = {{launch::kWrapperCommand, "", run_wrapper},
                                     {slurm::kSupervisorCommand, "", run_job_supervisor},
                                     {launch::kContainerCommand, "", run_in_container}};

void print_overview() {
  std::printf(
      "lockstep %s: data-parallel training over MPI\n\n"
      "usage: lockstep COMMAND ...               one process\n"
      "       lockstep COMMAND -n 4 ...          four ranks, for train, run, check, eval, bench and doctor\n"
      "       mpirun -n 4 lockstep COMMAND ...   the same with your own mpirun or srun\n\n"
      "commands:\n",
      LOCKSTEP_VERSION);
  for (const Command* command : kCommands) {
    std::printf("  %-10s %s\n", std::string(command->name).c_str(), std::string(command->summary).c_str());
  }
  std::printf(
      "\nbundled configs: %s\n\n"
      "Run `lockstep COMMAND --help` for options and `lockstep --version` for build details.\n"
      "To get started, run `lockstep train quickstart -n 2`.\n",
      join_texts(recipe_names(), ", ").c_str());
}

/// An error that every rank meets alike (a bad config) is printed once: rank 0 prints at once and ends the
/// job, the others would only print if rank 0 were still at work after this long.
constexpr std::chrono::milliseconds kLetRankZeroSpeak{1000};
/// Before MPI starts nobody can end the job but the launcher, which takes about a second to see that rank 0
/// has failed.
constexpr std::chrono::milliseconds kLetLauncherSee{4000};

/// For the program that started this one, such as `lockstep scale`, which cannot rely on the launcher's
/// output.
void record_error(const Error& error, const std::string& where) {
  const char* const file = environment_variable("LOCKSTEP_ERROR_FILE");
  if (file == nullptr || ::access(file, F_OK) == 0) return;  // later errors are consequences of the first
  if (const auto failure =
          replace_file(file, trainer::JsonFields::text(trainer::failed_outcome(error, where))))
    std::fprintf(stderr, "  cannot write %s: %s\n", file, failure.message().c_str());
}

/// Until the ranks have connected, two of them keep outcome.json up to date, because one may have died.
bool writes_start_outcome() {
  const Launch launch = read_launch();
  return launch.rank == 0 || launch.rank == launch.ranks - 1;
}

void print_error(const Context& context, const Error& error, const std::string& origin) {
  const std::string what = error.what(), where = origin.empty() ? "" : " [" + origin + "]";
  const bool traceback = what.contains("\nTraceback");
  std::fprintf(stderr, "\nlockstep: %s error%s: %s\n", fault_name(error.fault()), where.c_str(),
               (traceback ? what : readable(what)).c_str());
  if (!error.hint().empty()) std::fprintf(stderr, "  hint: %s\n", error.hint().c_str());
  record_error(error, where);
  trainer::write_start_failure(context.run_directory(), error);
}

[[noreturn]] void fail(Context& context, const Error& error) {
  const int exit_code = error.exit_code();
  const comm::World* const world = context.started();
  if (context.rank() != 0 && (world == nullptr || !world->speaks())) {
    std::signal(SIGTERM, SIG_DFL);  // by which a launcher ends those that have nothing to add
    std::this_thread::sleep_for(world == nullptr ? kLetLauncherSee : kLetRankZeroSpeak);
    // A launcher that tolerates failures has not ended this rank.
    if (world != nullptr && comm::peer_has_failed(*world)) comm::abort_job(exit_code);
  }
  const bool several = world != nullptr ? world->size() > 1 : context.rank() != 0 || has_several_hosts();
  print_error(context, error, several ? "rank " + std::to_string(context.rank()) + " on " + this_host() : "");
  if (world != nullptr) comm::abort_job(exit_code);
  abort_hydra_job(exit_code);
  std::exit(exit_code);
}

/// "2.4 GiB": what the system lets this process have.
std::string memory_text() {
  const auto pages = static_cast<std::size_t>(std::max(0L, ::sysconf(_SC_PHYS_PAGES)));
  rlimit allowed{};
  ::getrlimit(RLIMIT_AS, &allowed);
  return bytes_text(std::min<std::size_t>(pages * static_cast<std::size_t>(::sysconf(_SC_PAGESIZE)),
                                          static_cast<std::size_t>(allowed.rlim_cur)));
}

/// Call from a catch clause. A setting or a file asked for more memory than there is.
[[noreturn]] void fail_without_memory(Context& context) {
  std::string words;
  for (int i = 0; i < context.argc(); ++i) words += std::string(i > 0 ? " " : "") + context.argv()[i];
  fail(context,
       {Fault::device,
        "out of memory in `lockstep " + excerpt(words) + "`: this process is limited to " + memory_text(),
        comm::current_error().hint()});
}

/// Data sets may have thousands of files, and systems allow 1,024 open ones unless asked for more. Launchers
/// look at every descriptor that a process may have, so that it is not as many as there can be.
void allow_more_files() {
  constexpr rlim_t kFiles = 65536;
  rlimit allowed{};
  if (::getrlimit(RLIMIT_NOFILE, &allowed) != 0 || allowed.rlim_cur >= kFiles) return;
  allowed.rlim_cur = std::min(allowed.rlim_max, kFiles);
  ::setrlimit(RLIMIT_NOFILE, &allowed);
}

/// Only scripts take the variable. In a study, it would also change the runs that the others are compared
/// with.
void withhold_settings_variable(const Command& command, const Context& context) {
  if (&command == &kRun || &command == &kSlurm || environment_variable(kSettingsVariable) == nullptr) return;
  const bool trains =
      &command == &kTrain || &command == &kScale || &command == &kCheck || &command == &kBench;
  if (trains && context.rank() == 0)
    std::fprintf(stderr, "lockstep: warning: `lockstep %s` ignores the variable %s; use --set\n",
                 std::string(command.name).c_str(), kSettingsVariable);
  ::unsetenv(kSettingsVariable);
}

int run(const Command& command, Context& context) {
  allow_more_files();
  try {
    const int code = command.run(context);
    context.finish();
    return code;
  } catch (const comm::SharedError& error) {
    std::fflush(stdout);
    if (context.rank() == 0) print_error(context, error, error.origin());
    context.finish();
    return error.exit_code();
  } catch (const std::bad_alloc&) {
    fail_without_memory(context);
  } catch (const std::length_error&) {  // a container that no memory could hold
    fail_without_memory(context);
  } catch (const std::exception&) {
    fail(context, comm::current_error());
  }
}

}  // namespace

void Context::begin_run(const std::string& directory) {
  if (directory.empty()) return;
  run_directory_ = std::filesystem::absolute(directory).string();  // a model's code may change the directory
  ::setenv("LOCKSTEP_STARTING_RUN", run_directory_.c_str(), 1);    // for python/lockstep/_launch.py
  if (writes_start_outcome()) trainer::mark_starting(run_directory_);
}

comm::MpiOptions job_mpi_options(double deadline_s, const std::string& run_directory) {
  comm::MpiOptions options = comm::mpi_options_with_deadline(deadline_s);
  const auto may_lock = writes_start_outcome() ? trainer::MayLock::yes : trainer::MayLock::no;
  options.on_start_timeout = [run_directory, may_lock](const Error& error) {
    record_error(error, "");
    trainer::write_start_failure(run_directory, error, may_lock);
  };
  return options;
}

int dispatch(int argc, char** argv) {
  const std::string name = argc > 1 ? argv[1] : "--help";
  if (name == "--help" || name == "-h" || name == "help") {
    print_overview();
    return 0;
  }
  if (name == "--version") {
    std::printf("%s", version_text().c_str());
    return 0;
  }
  Context context(argc - 1, argv + 1);
  for (const Command& command : kInternalCommands)
    if (command.name == name) return run(command, context);
  std::vector<std::string> names;
  for (const Command* command : kCommands) {
    names.emplace_back(command->name);
    if (command->name != name) continue;
    withhold_settings_variable(*command, context);
    return run(*command, context);
  }
  const std::string meant = nearest(name, names);
  std::fprintf(stderr, "lockstep: unknown command '%s'%s\n", name.c_str(),
               meant.empty() ? "" : (": did you mean '" + meant + "'?").c_str());
  std::fprintf(stderr, "  hint: `lockstep --help` lists the commands\n");
  return static_cast<int>(Fault::config);
}

}  // namespace lockstep::cli
