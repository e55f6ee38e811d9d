// lockstep doctor [RECIPE | --for-script] [--run-dir DIR] [--scratch DIR] [--json FILE] [--time-limit S]
#include <chrono>
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <cxxopts.hpp>
#include <filesystem>
#include <mutex>
#include <thread>

#include "analysis/doctor/interfaces.h"
#include "analysis/doctor/process.h"
#include "analysis/doctor/report.h"
#include "analysis/doctor/time_limit.h"
#include "cli/bench_compress.h"
#include "cli/command.h"
#include "cli/config_file.h"
#include "cli/installation.h"
#include "cli/ranks/container_option.h"
#include "cli/ranks/ranks_option.h"
#include "comm/worlds.h"
#include "core/system/output.h"
#include "job/files/stop_file.h"
#include "slurm/bad_nodes.h"
#include "trainer/builtin/config_schema.h"

namespace lockstep::cli {

namespace {

using doctor::Finding;
using doctor::State;

constexpr double kLongest_s = 3600;

cxxopts::Options doctor_usage() {
  cxxopts::Options options(
      "lockstep doctor",
      "Runs health checks before a job: ranks, cores, GPUs, network, disks, data and time.\n"
      "Launch it like the job itself: with -n, or under mpirun or srun.\n"
      "Exits with code 77 if the job should not start.\n");
  options.positional_help("[CONFIG.yaml]").show_positional_help();
  add_ranks_option(options);
  options.add_options()                                                                                  //
      ("config", "also check the dataset of this config", cxxopts::value<std::string>())                 //
      ("s,set", "override a config setting (KEY=VALUE)", cxxopts::value<std::vector<std::string>>())     //
      ("for-script", "check for `lockstep run`, which uses GPUs even without a CUDA build of Lockstep")  //
      ("run-dir", "run directory to check",
       cxxopts::value<std::string>()->default_value("runs"))  //
      ("scratch", "node-local scratch directory (default: $SLURM_TMPDIR, $TMPDIR or /tmp)",
       cxxopts::value<std::string>()->default_value(""))  //
      ("json", "also write the results to this JSON file",
       cxxopts::value<std::string>()->default_value(""))  //
      ("verdict", "also write fit=true or fit=false, and exclude=NODE lines, to this file",
       cxxopts::value<std::string>()->default_value(""))  //
      ("time-limit", "timeout for all checks, in seconds",
       cxxopts::value<double>()->default_value("55"))  //
      ("h,help", "show this help");
  add_container_options(options);
  options.parse_positional({"config"});
  return options;
}

std::string scratch_of(const cxxopts::ParseResult& words) {
  if (const std::string given = path_word(words, "scratch"); !given.empty()) return given;
  for (const char* name : {"SLURM_TMPDIR", "TMPDIR"})
    if (const char* folder = environment_variable(name); folder != nullptr && *folder != '\0') return folder;
  return "/tmp";
}

/// What was found; rank 0 prints each line at once, so that a hang costs nothing that came before it.
class Report {
 public:
  Report(const Launch& launch, std::string json, std::string verdict)
      : launch_(launch), json_(std::move(json)), verdict_(std::move(verdict)) {}

  void add(const std::string& check, const Finding& finding) {
    const std::lock_guard lock(mutex_);
    if (finished_) return;  // the job is being ended, and this thread has not noticed yet
    lines_.push_back({check, finding});
    if (launch_.rank == 0) std::printf("%s", doctor::text_of(lines_.back()).c_str());
    std::fflush(stdout);
  }
  /// Whether a job may do without one of its nodes.
  void tell_nodes(int nodes) {
    const std::lock_guard lock(mutex_);
    several_nodes_ = nodes > 1;
  }
  /// The last words; the exit code.
  int finish() {
    const std::lock_guard lock(mutex_);
    if (launch_.rank == 0 && !finished_) {
      leave_out(doctor::avoided(lines_));
      std::printf("%s\n", doctor::fit(lines_) ? "passed: ready to run a job"
                                              : "failed: fix the problems above before starting a job");
      write_json(json_, doctor::json_of(lines_, launch_.ranks));
      if (const auto failure =
              verdict_.empty() ? std::error_code() : replace_file(verdict_, doctor::verdict_of(lines_)))
        throw Error(Fault::config, "cannot write '" + verdict_ + "': " + failure.message(),
                    "choose another path");
    }
    finished_ = true;
    std::fflush(stdout);
    return doctor::fit(lines_) ? 0 : doctor::kUnfitExitCode;
  }

 private:
  /// Only a batch system hands out the same broken node again.
  void leave_out(const std::vector<doctor::Avoided>& nodes) const {
    if (nodes.empty() || (!several_nodes_ && !read_slurm_job())) return;
    std::printf("bad nodes: %s\n", doctor::exclude_option(nodes).c_str());
    if (!read_slurm_job()) return;
    try {
      for (const auto& [host, reason] : nodes) slurm::record_bad_node(host, reason);
      std::printf("recorded in %s; `lockstep slurm` will exclude these nodes\n",
                  slurm::bad_nodes_file().c_str());
    } catch (const Error& error) {
      std::printf("could not record the bad nodes for later submissions: %s\n", error.what());
    }
  }

  std::mutex mutex_;
  Launch launch_;
  std::string json_, verdict_;
  std::vector<doctor::Line> lines_;
  bool several_nodes_ = false;
  bool finished_ = false;
};

/// Ends the whole job. MPI may hang in that too.
[[noreturn]] void end_job(int code) {
  std::thread([code] {
    std::this_thread::sleep_for(std::chrono::seconds(3));
    std::_Exit(code);
  }).detach();
  comm::abort_job(code);
}

/// As Slurm calls this node, for its options take no other name.
std::string node_name(const comm::World& world) {
  const char* name = environment_variable("SLURMD_NODENAME");
  return name != nullptr ? name : world.host();
}

/// Ranks that no longer reach each other can only end; the first has more to say than the others.
[[noreturn]] void lose_peers(const comm::World& world, std::string_view check, const Error& error,
                             Report& report) {
  if (world.rank() != 0) std::this_thread::sleep_for(std::chrono::seconds(5));
  const bool one_node = world.local_size() == world.size();
  report.add(std::string(check),
             {.state = State::bad,
              .value = error.what(),
              .limit = "a response within " + std::to_string(static_cast<int>(doctor::kPeers_s)) + " s",
              .cure = one_node ? error.hint()
                               : doctor::interface_hint(doctor::own_interfaces(), doctor::own_choice())});
  end_job(report.finish());
}

/// The ranks of a `lockstep slurm` job start with the stop signals ignored. A check has nothing to save.
void let_stop_signals_end_the_check() {
  if (environment_variable(trainer::kStopFileVariable) == nullptr) return;
  for (const int number : {SIGTERM, SIGUSR1, SIGUSR2}) std::signal(number, SIG_DFL);
}

/// What only a process that has not started MPI yet can know.
struct Beginning {
  doctor::Signals signals = doctor::own_signals();
  Launch launch = read_launch();
};

/// Without a recipe the defaults tell on what a rank computes.
Config config_of(const cxxopts::ParseResult& words) {
  if (words.count("config") > 0) return load_config(words);
  return Config::parse("model: mlp", "the default config", overrides_of(words), trainer::config_schema());
}

double limit_of(const cxxopts::ParseResult& words) {
  const double limit_s = words["time-limit"].as<double>();
  if (limit_s >= 1 && limit_s <= kLongest_s) return limit_s;
  throw Error(Fault::config, "--time-limit must be between 1 and 3600 seconds",
              "omit it to use the default of 55");
}

/// Collective.
int examine(comm::World& world, const Config& config, const cxxopts::ParseResult& words,
            const Beginning& beginning, Report& report, doctor::TimeLimit& watchdog) {
  std::string_view at = "ranks";
  try {
    auto transport = world.transport(doctor::kPeers_s);
    doctor::Places places{.nodes = transport->topology()};
    comm::Control control(std::move(transport));
    places.hosts = control.gather(node_name(world));
    report.tell_nodes(places.nodes.nodes());
    doctor::Job job{.world = world,
                    .control = control,
                    .config = config,
                    .recipe = words.count("config") > 0,
                    .for_script = words.count("for-script") > 0,
                    .launch = beginning.launch,
                    .signals = beginning.signals,
                    .run_directory = path_word(words, "run-dir"),
                    .scratch = scratch_of(words),
                    .places = places,
                    .time_limit_s = limit_of(words)};
    for (const doctor::Check& check : doctor::checks()) {
      watchdog.expect(at = check.name);
      report.add(std::string(at), check.run(job));
    }
    return static_cast<int>(control.maximum(report.finish()));
  } catch (const Error& error) {
    if (error.fault() != Fault::communication) throw;
    lose_peers(world, at, error, report);
  }
}

std::vector<std::string> checked_paths(const cxxopts::ParseResult& words) {
  std::vector<std::string> paths;
  for (const char* option : {"config", "run-dir", "scratch"})
    if (words.count(option) > 0) paths.push_back(path_word(words, option));
  for (const char* option : {"json", "verdict"})
    paths.push_back(std::filesystem::path(path_word(words, option)).parent_path());
  return paths;
}

int run_doctor(Context& context) {
  let_stop_signals_end_the_check();
  const Beginning beginning;
  const Launch& launch = beginning.launch;
  const auto words = parse_bench(doctor_usage(), context);
  if (!words) return 0;
  std::optional<launch::RankRequest> request = requested_ranks(*words);
  enter_container(context, *words, {.inputs = checked_paths(*words)}, request);
  if (const auto code = start_ranks(context, request)) return *code;
  Report report(launch, path_word(*words, "json"), path_word(*words, "verdict"));
  // Where all ranks hang the first should speak before another ends the job.
  doctor::TimeLimit watchdog(limit_of(*words) + (launch.rank == 0 ? 0 : 5),
                             [&](const std::string& check, const Finding& finding) {
                               report.add(check, finding);
                               end_job(report.finish());
                             });
  watchdog.expect("config", "reading the config or importing its model did not finish",
                  "check the file system, or raise --time-limit");
  const Config config = config_of(*words);
  load_python_model(context, config);
  watchdog.expect("ranks", "MPI initialisation did not complete",
                  doctor::interface_hint(doctor::own_interfaces(), doctor::own_choice()));
  int code = 0;
  try {
    code = examine(context.world(), config, *words, beginning, report, watchdog);
  } catch (const Error& error) {
    if (context.started() != nullptr) throw;
    report.add("ranks", {.state = State::bad, .value = error.what(), .cure = error.hint()});
    return launch.rank == 0 ? report.finish() : 0;
  }
  watchdog.expect("the end of MPI");
  context.finish();
  if (doctor::timed_out_calls > 0) std::_Exit(code);  // what hangs would use what is being destroyed
  return code;
}

}  // namespace

const Command kDoctor{"doctor", "check nodes, network, disks and data before a job (exit code 77 on failure)",
                      run_doctor};

}  // namespace lockstep::cli
