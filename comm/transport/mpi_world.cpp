// The job as MPI sees it: start, end, and the ranks of a node.
#include <dlfcn.h>
#include <link.h>
#include <spdlog/fmt/fmt.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <ctime>
#include <exception>
#include <fstream>
#include <optional>
#include <sstream>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "comm/failure/peer_loss.h"
#include "comm/mailbox.h"
#include "comm/transport/isolated_world.h"
#include "comm/transport/library_choice.h"
#include "comm/transport/mpi_job.h"
#include "comm/transport/mpi_options.h"
#include "comm/transport/processors.h"
#include "comm/transport/rank_loss.h"
#include "comm/transport/unreachable_interfaces.h"
#include "comm/worlds.h"
#include "core/system/host_name.h"
#include "core/system/hydra.h"
#include "core/system/launcher.h"
#include "core/system/log.h"
#include "core/system/watchdog.h"
#include "core/system/wrapped_rank.h"

namespace lockstep::comm {

namespace {

/// Open MPI says so by an extension that other libraries lack, so it is looked up at run time.
bool cuda_aware() {
  const char* const modules = environment_variable(kUcxModulesVariable);
  if (modules != nullptr && std::string(modules) == kUcxModulesWithoutCuda) return false;
  void* query = dlsym(RTLD_DEFAULT, "MPIX_Query_cuda_support");
  return query != nullptr && reinterpret_cast<int (*)()>(query)() == 1;
}

bool has_loaded_library(std::string name) {
  const auto matches = [](dl_phdr_info* library, std::size_t /*size*/, void* part) {
    return std::strstr(library->dlpi_name, static_cast<const char*>(part)) != nullptr ? 1 : 0;
  };
  return ::dl_iterate_phdr(matches, name.data()) != 0;
}

/// Calls MPI_Init_thread without the variables that would disturb it. Many Cray sites turn on GPU support for
/// all programs, and MPI_Init then aborts unless the program has been linked with a GPU transport library.
/// UCX warns of the variable of keep_inherited_hangup() if it was set after UCX had been loaded.
int init_thread(int* argc, char*** argv, int* provided) {
  const auto value_if = [](bool is_hidden, const char* name) {
    return std::string(is_hidden && environment_variable(name) != nullptr ? environment_variable(name) : "");
  };
  constexpr const char *kGpuSupport = "MPICH_GPU_SUPPORT_ENABLED", *kDebugSignal = "UCX_DEBUG_SIGNO";
  const std::string gpu_support = value_if(!has_loaded_library("libmpi_gtl_"), kGpuSupport);
  const std::string debug_signal = value_if(has_loaded_library("libucs"), kDebugSignal);
  if (!gpu_support.empty()) ::setenv(kGpuSupport, "0", 1);
  if (!debug_signal.empty()) ::unsetenv(kDebugSignal);
  const int status = MPI_Init_thread(argc, argv, MPI_THREAD_MULTIPLE, provided);
  // The programs that this one starts get the original values.
  if (!gpu_support.empty()) ::setenv(kGpuSupport, gpu_support.c_str(), 1);
  if (!debug_signal.empty()) ::setenv(kDebugSignal, debug_signal.c_str(), 1);
  return status;
}

/// So long a rank that failed takes to end the job, at most.
constexpr std::chrono::seconds kAbortedWithin{2};

/// MPI itself takes seconds to start and end on a busy machine, however short run.deadline_s is.
constexpr double kShortestLimit_s = 10;

/// That of MPI_COMM_WORLD, for abort_job(); null: there is none.
std::atomic<MpiWatch*> watch_of_process{nullptr};

MPI_Comm duplicate_communicator(MPI_Comm ranks) {
  MPI_Comm copy = MPI_COMM_NULL;
  check_mpi(MPI_Comm_dup(ranks, &copy), "MPI_Comm_dup");
  MPI_Comm_set_errhandler(copy, MPI_ERRORS_RETURN);
  return copy;
}

/// By other code in this process, such as mpi4py, which then also finalises it.
bool is_initialised_for_threads() {
  int initialised = 0;
  int provided = MPI_THREAD_SINGLE;
  MPI_Initialized(&initialised);
  if (initialised != 0) MPI_Query_thread(&provided);
  return provided == MPI_THREAD_MULTIPLE;
}

/// Collective. Over UCX's TCP transport, MPI_Finalize of MPICH can hang: a rank that has closed its endpoints
/// no longer answers those that have not (pmodels/mpich#6596). It gets so far ahead only if they answer it
/// from an earlier MPI call, so all ranks first get time to leave their last one.
void finalise(int ranks) {
  constexpr std::chrono::milliseconds kBarrierLeftWithin{200};
  if (ranks > 1 && mpi_library().starts_with("MPICH") && has_loaded_library("libucp")) {
    MPI_Barrier(MPI_COMM_WORLD);
    std::this_thread::sleep_for(kBarrierLeftWithin);
  }
  MPI_Finalize();
}

/// An exit handler. If a rank exits with 0 without MPI_Finalize, Hydra kills the others and reports success.
void abort_instead_of_success(int exit_code, void* /*unused*/) {
  if (exit_code == 0) abort_job(static_cast<int>(Fault::communication));
}

/// Seconds since this process was created, also across exec; 0 if unknown.
double process_age_s() {
  constexpr int kFieldsAfterName = 19;  // before `starttime`, see proc(5)
  std::string line;
  std::getline(std::ifstream("/proc/self/stat"), line);
  std::istringstream fields(line.substr(line.rfind(')') + 1));
  for (int field = 0; field < kFieldsAfterName; ++field) fields >> line;
  double ticks = 0;
  timespec now{};
  if (!(fields >> ticks) || ::clock_gettime(CLOCK_BOOTTIME, &now) != 0) return 0;
  return std::max(0.0, static_cast<double>(now.tv_sec) - ticks / static_cast<double>(::sysconf(_SC_CLK_TCK)));
}

/// The start-up timeout: Open MPI hangs if a rank has died, or if ranks cannot reach each other, for example
/// over a container network. The process then exits, because the main thread is stuck inside MPI.
void limit_start_up(Watchdog& self, int rank, const MpiOptions& options) {
  const double limit_s = options.start_s;
  using Seconds = std::chrono::duration<double>;
  constexpr double kWarnAfter_s = 30;     // a thousand ranks start in less
  constexpr double kRankZeroFirst_s = 4;  // rank 0 reports for all, and the launcher then ends the others
  const double warn_s = std::min(kWarnAfter_s, limit_s / 2);
  if (!self.sleep(Seconds(warn_s))) return;
  if (rank == 0) {
    log::warn(
        "MPI has not connected all ranks within {:.0f} s: a rank has died or is slow to start, or MPI uses a "
        "network interface that cannot reach the other nodes; run `lockstep doctor` to find the right value "
        "for OMPI_MCA_btl_tcp_if_include (with MPICH: UCX_NET_DEVICES or FI_TCP_IFACE)",
        warn_s);
  }
  if (!self.sleep(Seconds(limit_s - warn_s + (rank == 0 ? 0 : kRankZeroFirst_s)))) return;
  const Error error(Fault::communication, fmt::format("the job did not start within {:.0f} s", limit_s),
                    "look for a rank that failed to start; if one is only slow, raise run.deadline_s");
  log::error("rank {}: {} on {}\n  hint: {}", rank, error.what(), this_host(), error.hint());
  if (options.on_start_timeout) options.on_start_timeout(error);
  std::_Exit(error.exit_code());
}

class MpiWorld final : public World, public FaultHandler {
 public:
  /// Takes ownership of `ranks`. For MPI_COMM_WORLD that means finalising MPI.
  MpiWorld(MpiOptions options, MPI_Comm ranks)
      : options_(std::move(options)), job_(std::make_shared<MpiJob>(ranks)) {
    MPI_Comm_rank(job_->world, &rank_);
    MPI_Comm_size(job_->world, &size_);
    MPI_Comm node = MPI_COMM_NULL;
    check_mpi(MPI_Comm_split_type(job_->world, MPI_COMM_TYPE_SHARED, rank_, MPI_INFO_NULL, &node),
              "MPI_Comm_split_type");
    MPI_Comm_rank(node, &local_rank_);
    MPI_Comm_size(node, &local_size_);
    int leader = rank_;  // names the node
    check_mpi(MPI_Bcast(&leader, 1, MPI_INT, 0, node), "MPI_Bcast");
    ProcessorSet processors = own_processors();
    check_mpi(MPI_Allreduce(MPI_IN_PLACE, processors.data(), static_cast<int>(processors.size()),
                            MPI_UINT64_T, MPI_BOR, node),
              "MPI_Allreduce");
    processors_ = count(processors);
    job_->crowded = local_size_ > processors_;
    MPI_Comm_free(&node);
    std::vector<int> leaders(static_cast<std::size_t>(size_));
    check_mpi(MPI_Allgather(&leader, 1, MPI_INT, leaders.data(), 1, MPI_INT, job_->world), "MPI_Allgather");
    job_->topology = Topology(leaders);
    job_->cuda_aware = cuda_aware();
    job_->watch.guard(job_->topology, options_.stack_traces);
    if (ranks == MPI_COMM_WORLD) watch_of_process = &job_->watch;
    if (ranks == MPI_COMM_WORLD && rank_ == 0) warn_of_fallback(job_->topology.nodes());
  }
  MpiWorld(const MpiWorld&) = delete;
  MpiWorld& operator=(const MpiWorld&) = delete;
  // Without MPI there is no way to go on: what fails here ends the process.
  // NOLINTNEXTLINE(bugprone-exception-escape)
  ~MpiWorld() override {
    if (!job_) return;
    if (job_->world == MPI_COMM_WORLD) watch_of_process = nullptr;
    if (job_->failed || std::uncaught_exceptions() > exceptions_) {
      job_->watch.stop(true);
      return;
    }
    if (!job_->watch.farewell(options_.farewell_s)) {
      tell_of_missing();
      return;
    }
    release();
  }

  void run_isolated(const IsolatedWork& work) const override {
    if (job_->failed || job_->watch.loss())
      throw Error(Fault::communication, "these ranks can no longer communicate", "see the earlier error");
    MPI_Comm results = duplicate_communicator(job_->world);
    MpiWorld world(options_, duplicate_communicator(job_->world));
    world.job_->isolated = true;
    const std::optional<Error> own = work(world);
    const std::optional<Error> error = agree_on_error(*world.job_, *job_, results, own, world.deadline_s_);
    MPI_Comm_free(&results);
    world.release();
    if (error) throw Error(*error);
  }

  [[nodiscard]] std::string lost_host() const override {
    const auto loss = job_->watch.loss();
    return loss ? job_->watch.heartbeat().host_of(loss->rank) : "";
  }
  [[nodiscard]] std::optional<Error> loss_error() const override {
    const auto loss = job_->watch.loss();
    if (!loss || loss->kind == RankFailure::Kind::failed) return std::nullopt;
    return job_->watch.heartbeat().error(*loss);
  }
  void announce_failure() const override { job_->watch.announce_failure(); }
  [[nodiscard]] bool peer_has_failed() const override {
    const auto loss = job_->watch.loss();
    return loss && loss->kind == RankFailure::Kind::failed && loss->rank != rank_;
  }

  [[nodiscard]] const FaultHandler* fault_handler() const noexcept override { return this; }
  [[nodiscard]] int rank() const noexcept override { return rank_; }
  [[nodiscard]] int size() const noexcept override { return size_; }
  [[nodiscard]] int local_rank() const noexcept override { return local_rank_; }
  [[nodiscard]] int local_size() const noexcept override { return local_size_; }
  [[nodiscard]] int processors() const noexcept override { return processors_; }
  [[nodiscard]] std::string host() const override { return this_host(); }
  [[nodiscard]] std::unique_ptr<Transport> transport(double deadline_s) override {
    if (job_->isolated) deadline_s_ = deadline_s;
    return make_mpi_transport(job_, job_->world, deadline_s, options_.piece_bytes);
  }
  [[nodiscard]] std::unique_ptr<Mailbox> mailbox(double deadline_s) override {
    return make_mpi_mailbox(job_, rank_, deadline_s);
  }
  [[nodiscard]] bool takes_gpu_memory() const override { return job_->cuda_aware; }
  [[nodiscard]] std::vector<Baseline> baselines(const BenchedCall& call) override {
    return mpi_baselines(*job_, call);
  }
  [[nodiscard]] std::shared_ptr<Watchpost> watchpost() override {
    return make_mpi_watchpost(job_, job_->world, deadline_s_);
  }
  [[nodiscard]] bool speaks() const noexcept override { return job_->speaks; }
  [[nodiscard]] std::string description() const override {
    return fmt::format("mpi ({}, {}CUDA-aware)", mpi_library(), job_->cuda_aware ? "" : "not ");
  }

 private:
  /// Collective, once all ranks are known to be done.
  void release() {
    const auto limit = size_ > 1 ? limit_blocking_calls("shutdown", options_.farewell_s) : nullptr;
    const std::shared_ptr<MpiJob> job = std::exchange(job_, nullptr);
    if (!job->failed) job->watch.release();
    for (MPI_Win& window : job->windows) MPI_Win_free(&window);
    if (job->failed) return;  // unmatched messages could reach a new communicator that reuses an id
    for (MPI_Comm& comm : job->measured) MPI_Comm_free(&comm);
    for (MPI_Comm& comm : job->retired) MPI_Comm_free(&comm);
    if (job->world == MPI_COMM_WORLD) return finalise(size_);
    MPI_Comm_free(&job->world);
  }

  /// Of the ranks that did not come to the end.
  void tell_of_missing() {
    const auto loss = job_->watch.loss();
    if (!loss) {
      log::error("rank {}: not all ranks reached shutdown within {:.0f} s", rank_, options_.farewell_s);
      if (job_->world == MPI_COMM_WORLD) ::on_exit(abort_instead_of_success, nullptr);
    } else if (loss->kind == RankFailure::Kind::failed) {
      std::this_thread::sleep_for(kAbortedWithin);  // it says why, and ends the job with its exit code
    } else {
      log::error("rank {}: rank {} was lost before shutdown", rank_, loss->rank);
    }
  }

  MpiOptions options_;
  double deadline_s_ = options_.farewell_s;  ///< in an isolated world, that of its transports
  int exceptions_ = std::uncaught_exceptions();
  int rank_ = 0;
  int size_ = 1;
  int local_rank_ = 0;
  int local_size_ = 1;
  int processors_ = 1;
  std::shared_ptr<MpiJob> job_;
};

}  // namespace

std::unique_ptr<Watchdog> limit_blocking_calls(const char* what, double deadline_s) {
  const double limit_s = std::max(deadline_s, kShortestLimit_s);
  return std::make_unique<Watchdog>("limit", [what, limit_s](Watchdog& self) {
    if (!self.sleep(std::chrono::duration<double>(limit_s))) return;
    log::error("{} did not finish within {:.0f} s: a rank was lost or hangs", what, limit_s);
    std::_Exit(static_cast<int>(Fault::communication));
  });
}

MpiOptions mpi_options_with_deadline(double deadline_s) {
  // Healthy ranks reach MPI far apart if they first import PyTorch, and more so on a busy machine. The time
  // that this rank has needed is the best estimate of how much later another one may come.
  const double least_s = std::min(kShortestLimit_s + 2 * process_age_s(), MpiOptions{}.start_s);
  const double limit_s = std::max(deadline_s, least_s);
  return {.farewell_s = limit_s, .start_s = limit_s};
}

std::unique_ptr<World> make_mpi_world(int* argc, char*** argv) {
  return make_mpi_world(argc, argv, MpiOptions{});
}

std::unique_ptr<World> make_mpi_world(int* argc, char*** argv, const MpiOptions& options) {
  const Launch launch = read_launch();  // MPI_Init sets variables of its own
  int ranks = 1;
  if (is_initialised_for_threads()) {
    MPI_Comm_size(MPI_COMM_WORLD, &ranks);
    check_launch(launch, ranks);
    return std::make_unique<MpiWorld>(options, duplicate_communicator(MPI_COMM_WORLD));
  }
  exclude_unreachable_interfaces();
  exclude_network_on_one_host();
  std::optional<Watchdog> timeout;
  if (options.start_s > 0)
    timeout.emplace("start", [&](Watchdog& self) { limit_start_up(self, launch.rank, options); });
  ::setenv("MPICH_MAX_THREAD_SAFETY", "multiple", 0);  // Cray MPICH caps the thread level otherwise
  int provided = MPI_THREAD_SINGLE;
  check_mpi(init_thread(argc, argv, &provided), "MPI_Init_thread");
  MPI_Comm_set_errhandler(MPI_COMM_WORLD, MPI_ERRORS_RETURN);
  MPI_Comm_size(MPI_COMM_WORLD, &ranks);
  try {
    check_launch(launch, ranks);
    if (provided < MPI_THREAD_MULTIPLE) {
      throw Error(Fault::communication, mpi_library() + " does not support MPI_THREAD_MULTIPLE",
                  "with Cray MPICH, set MPICH_MAX_THREAD_SAFETY=multiple; otherwise use an MPI library built "
                  "with MPI_THREAD_MULTIPLE support");
    }
  } catch (...) {
    finalise(ranks);  // all ranks come here together
    throw;
  }
  if (ranks > 1) tolerate_peer_loss();
  return std::make_unique<MpiWorld>(options, MPI_COMM_WORLD);
}

std::unique_ptr<World> make_mpi_world(int communicator) {
  return std::make_unique<MpiWorld>(MpiOptions{.stack_traces = false},
                                    duplicate_communicator(MPI_Comm_f2c(communicator)));
}

void run_isolated(World& parent, const IsolatedWork& work) {
  if (parent.fault_handler() == nullptr) throw Error(Fault::internal, "run_isolated() needs an MPI world");
  parent.fault_handler()->run_isolated(work);
}

std::string mpi_library() {
  std::array<char, MPI_MAX_LIBRARY_VERSION_STRING> text{};
  int length = 0;
  MPI_Get_library_version(text.data(), &length);
  std::string name(text.data());  // "Open MPI v4.1.4, package: ..."
  name = name.substr(0, name.find_first_of(",\n"));
  if (name.starts_with("Open MPI v")) return name.erase(name.find('v'), 1);
  if (name.starts_with("MPICH Version:")) return "MPICH " + name.substr(name.find_last_of(" \t") + 1);
  return name;
}

void abort_job(int exit_code) {
  std::fflush(nullptr);
  int initialised = 0;
  int finalised = 0;
  MPI_Initialized(&initialised);
  MPI_Finalized(&finalised);
  if (initialised != 0 && finalised == 0) {
    int ranks = 1;
    MPI_Comm_size(MPI_COMM_WORLD, &ranks);
    if (ranks == 1) {
      MPI_Finalize();  // nobody to end; without the banner of MPI_Abort
    } else {
      if (MpiWatch* watch = watch_of_process) watch->stop(true);
      drain_output();
      if (!announce_abort()) MPI_Abort(MPI_COMM_WORLD, exit_code);
    }
  }
  std::_Exit(exit_code);
}

}  // namespace lockstep::comm
