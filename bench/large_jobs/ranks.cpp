// The ranks that table.py starts: bench_large_jobs data|train|resume|hang DIRECTORY [THREADS]. Without
// THREADS they are MPI ranks. Every rank prints one line of JSON per phase.
#include <spdlog/fmt/fmt.h>
#include <sys/resource.h>

#include <chrono>
#include <csignal>
#include <cstdio>
#include <filesystem>
#include <map>
#include <mutex>
#include <thread>
#include <utility>

#include "bench/large_jobs/meter.h"
#include "comm/collectives.h"
#include "comm/failure/survey.h"
#include "comm/flight_records.h"
#include "comm/worlds.h"
#include "core/system/log.h"
#include "data/hdf5/hdf5_file.h"
#include "tests/support/thread_world.h"
#include "tests/support/virtual_clock.h"
#include "trainer/builtin/config_schema.h"
#include "trainer/recipe/recipe.h"

namespace lockstep::large_jobs {
namespace {

namespace fs = std::filesystem;
using namespace std::chrono_literals;

constexpr const char* kRecipe = R"(
model: {name: mlp, mlp: {hidden: [64]}}
batch: {per_rank: 1, microbatch: 1}
train: {steps: 20}
rate: {peak: 0.01}
allreduce: recursive_doubling
device: reference
checkpoint: {best: false}
)";

void write_data(const std::string& directory) {
  constexpr std::int64_t kSamples = 1024, kSide = 8;
  std::vector<float> images(kSamples * kSide * kSide);
  std::vector<std::int32_t> labels(kSamples);
  for (std::size_t i = 0; i < images.size(); ++i) images[i] = static_cast<float>(i % 13) / 13;
  for (std::size_t i = 0; i < labels.size(); ++i) labels[i] = static_cast<std::int32_t>(i % 10);
  auto file = data::Hdf5File::create(directory + "/data.h5");
  for (const std::string split : {"/train", "/test"}) {
    file.make_group(split);
    file.make_dataset(split + "/image", Dtype::f32, {kSamples, 1, kSide, kSide})
        .write_rows(0, kSamples, flat(std::span(images)));
    file.make_dataset(split + "/label", Dtype::i32, {kSamples})
        .write_rows(0, kSamples, flat(std::span(labels)));
  }
  file.close();
}

/// Every event of a run ends a phase. Prints the phases that have a name.
class Phases final : public trainer::RunLog {
 public:
  struct Names {
    std::string start = {}, checkpoint = {}, evaluation = {};
  };
  /// Counts the new files in `directory`, unless that is empty.
  Phases(std::string directory, Names names) : directory_(std::move(directory)), names_(std::move(names)) {
    end("");
  }

  void start(const trainer::RunFacts&) override { end(names_.start); }
  void step(const trainer::StepRecord&) override { end(""); }
  void checkpoint(std::int64_t, const std::string&, double) override { end(names_.checkpoint); }
  void evaluation(std::int64_t, const trainer::Evaluation&, bool) override { end(names_.evaluation); }
  void note(std::string_view) override {}
  void finish(const trainer::RunEnd&) override {}

  void end(const std::string& name) {
    Meter& meter = current_meter();
    const std::int64_t heap = meter.peak_heap_bytes, before = std::exchange(files_, 0);
    if (!directory_.empty())
      for (const auto& entry : fs::recursive_directory_iterator(directory_))
        files_ += entry.is_regular_file() ? 1 : 0;
    rusage usage{};
    getrusage(RUSAGE_SELF, &usage);
    const std::string line = fmt::format(
        R"({{"phase":"{}","heap":{},"rss":{},"messages":{},"sent":{},"files":{}}})", name, heap,
        usage.ru_maxrss * 1024, meter.messages.exchange(0), meter.sent_bytes.exchange(0), files_ - before);
    if (!name.empty()) std::puts(line.c_str());
    std::fflush(stdout);
    meter.peak_heap_bytes = meter.heap_bytes.load();
  }

 private:
  std::string directory_;
  Names names_;
  std::int64_t files_ = 0;
};

void train(comm::World& world, const std::string& directory, const std::string& compressor,
           const Phases::Names& names) {
  trainer::TrainingOptions options;
  options.run_directory = directory + "/" + compressor;
  options.resume = names.start == "resume";
  if (options.resume) options.asked_to_stop = [] { return "the benchmark"; };
  fs::create_directories(options.run_directory);
  const std::vector<std::string> settings{"data.files=" + directory + "/data.h5",
                                          "compress.name=" + compressor};
  const Config config = Config::parse(kRecipe, "recipe", settings, trainer::config_schema());
  Phases phases(world.rank() == 0 ? options.run_directory : "", names);
  log::configure(
      {.rank = world.rank(), .file = fmt::format("{}/rank-{}.log", options.run_directory, world.rank())});
  static_cast<void>(trainer::train(config, world, phases, options));
}

/// Rank 0 stops, and all others time out in a barrier.
void hang_under_mpi(comm::World& world, const std::string& directory) {
  const auto connect = [&](double deadline_s) {
    return comm::Control(comm::make_collectives(world.transport(deadline_s), comm::schedule_called("ring")));
  };
  comm::enable_flight_records(directory);
  Phases phases(directory, {});
  connect(300).barrier();
  comm::Control control = connect(5);
  control.barrier();
  phases.end("");
  if (world.rank() == 0) std::raise(SIGSTOP);
  try {
    control.barrier();
  } catch (const Error& error) {
    std::fprintf(stderr, "%s\n", error.what());
    if (std::string_view(error.what()).find("for rank 0: rank 0 did not respond") != std::string_view::npos)
      phases.end("hang");
  }
  std::this_thread::sleep_for(10s);  // the other ranks get their error 5 s after the reporter
  comm::abort_job(0);
}

/// Threads need no messages to diagnose a hang. This runs the protocol of MPI ranks over mailboxes instead.
void hang_as_threads(comm::World& world) {
  static std::mutex mutex;
  static std::map<int, std::vector<std::pair<int, std::string>>> mailboxes;
  if (world.rank() == 0) return;
  Phases phases("", {});
  const auto send = [&](int to, const std::string& message) {
    current_meter().count_message(message.size());
    mailboxes[to].emplace_back(world.rank(), message);
  };
  comm::Survey survey(world.rank(), world.size(), {send, [](const auto&) { return comm::Position{}; }});
  while (!survey.verdict()) {
    std::this_thread::sleep_for(50ms);
    const std::lock_guard lock(mutex);
    const double now_s =
        std::chrono::duration<double>(std::chrono::steady_clock::now().time_since_epoch()).count();
    survey.claim({}, now_s);
    for (const auto& [from, message] : std::exchange(mailboxes[world.rank()], {}))
      survey.receive(from, message, now_s);
    survey.advance(now_s);
    if (survey.positions())
      survey.announce(comm::rank_list(comm::missing_ranks({world.rank(), {}, 0, {}, *survey.positions()})));
  }
  if (survey.verdict() == "rank 0") phases.end("hang");
}

void run_rank(comm::World& world, const std::string& job, const std::string& directory) {
  if (job == "hang")
    return world.description() == "threads" ? hang_as_threads(world) : hang_under_mpi(world, directory);
  if (job == "resume") return train(world, directory, "powersgd", {.start = "resume"});
  train(world, directory, "none", {"start", "checkpoint", "evaluation"});
  train(world, directory, "powersgd", {.checkpoint = "checkpoint with residuals"});
}

}  // namespace
}  // namespace lockstep::large_jobs

int main(int argc, char** argv) try {
  using namespace lockstep;
  const std::vector<std::string> arguments(argv + 1, argv + argc);
  if (arguments.size() < 2) throw Error(Fault::config, "run bench/large_jobs/table.py instead");
  if (arguments[0] == "data") {
    large_jobs::write_data(arguments[1]);
  } else if (arguments.size() == 2) {
    large_jobs::run_rank(*comm::make_mpi_world(&argc, &argv), arguments[0], arguments[1]);
  } else {
    const VirtualClock clock;  // the diagnosis exchanges and keeps more records in a slower run
    comm::run_ranks_as_threads(std::stoi(arguments[2]), [&](comm::World& world) {
      large_jobs::start_new_meter();
      large_jobs::run_rank(*large_jobs::metered(world), arguments[0], arguments[1]);
    });
  }
} catch (const std::exception& error) {
  std::fprintf(stderr, "%s\n", error.what());
  return 1;
}
