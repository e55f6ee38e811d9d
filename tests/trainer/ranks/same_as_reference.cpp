// same_as_reference DIRECTORY GROUP SETTING...: under mpirun, trains each case of GROUP twice: on the
// reference backend over MPI, and with the SETTINGs, such as several NCCL ranks on one GPU. Losses and bytes
// sent must agree. One process runs many cases, because starting CUDA and NCCL takes seconds.
#include <chrono>
#include <cmath>
#include <cstdio>
#include <filesystem>
#include <string>
#include <vector>

#include "comm/compress/compressor.h"
#include "comm/worlds.h"
#include "core/device/backends.h"
#include "tests/support/slow_machine.h"
#include "tests/support/tiny_run.h"
#include "tests/trainer/stall_report.h"
#include "trainer/setup/parts.h"
#include "trainer/sync/registry.h"

namespace lockstep::trainer {
namespace {

/// Of the losses, which are about 0.9. Compressors round and select, which amplifies rounding errors.
constexpr double kExactTolerance = 2e-5, kCompressedTolerance = 2e-3;
/// GPUs also confirm each step, and backends pad convolution weights differently.
constexpr double kBytesTolerance = 0.15;

const Overrides kCommon{"model={name: mlp, mlp: {hidden: [32]}}",
                        "batch={global: 24, microbatch: 2}",
                        "allreduce.name=library",
                        "exchange.first_bucket_mib=0.0001",
                        "compress={min_elements: 0, exact_steps: 1, sample_every: 0}",
                        "sync={delayed: {warmup_steps: 1}, bounded_staleness: {warmup_steps: 1}}",
                        "run.deadline_s=600"};

Overrides operator+(Overrides first, const Overrides& second) {
  first.insert(first.end(), second.begin(), second.end());
  return first;
}

std::vector<Overrides> algorithm_cases() {
  return {{"allreduce.name=library"},
          {"allreduce.name=library", "device.cuda.graph=off"},
          {"allreduce.name=ring"},
          {"allreduce.name=ring", "device.cuda.graph=off"},
          {"allreduce.name=double_tree"},
          {"allreduce.name=halving_doubling"},
          {"optimizer.shard=true", "optimizer.name=adamw", "rate.peak=0.01", "train.clip_norm=0.5"},
          {"optimizer.shard=true", "optimizer.name=lamb", "allreduce.name=ring"}};
}

std::vector<Overrides> rule_cases() {
  std::vector<Overrides> cases;
  for (const auto& row : synchronisers().rows()) {
    const std::string name(row.name);
    const bool periodic = name != "bulk" && name != "delayed" && name != "bounded_staleness";
    // Adasum runs on CPUs only, and hybrid is in group_cases().
    if (name != "adasum" && name != "hybrid")
      cases.push_back({"sync.name=" + name, periodic ? "sync.period=2" : "sync.period=0"});
  }
  return cases;
}

std::vector<Overrides> group_cases() {
  const Overrides hybrid{"sync.name=hybrid", "sync.period=2"};
  return {hybrid, hybrid + Overrides{"optimizer.shard=true", "compress.name=int8"},
          hybrid + Overrides{"sync.hybrid.asynchronous=true"},
          hybrid + Overrides{"sync.hybrid={asynchronous: true, servers: 1}", "allreduce.name=ring"}};
}

std::vector<Overrides> compression_cases() {
  std::vector<Overrides> cases{{"compress.name=int8", "sync.name=gossip"},
                               {"compress.name=topk", "sync.name=local_sgd", "sync.period=2"}};
  for (const auto& row : comm::compressors().rows()) {
    const std::string name(row.name);
    if (name == "none" || name == "auto") continue;
    cases.push_back({"compress.name=" + name});
    if (name == "onebit_adam")
      cases.back() =
          cases.back() + Overrides{"optimizer.name=onebit_adam", "rate.peak=0.001", "compress.exact_steps=3"};
  }
  return cases;
}

std::vector<Overrides> cases_of(const std::string& group) {
  if (group == "algorithms") return algorithm_cases();
  if (group == "rules") return rule_cases();
  if (group == "groups") return group_cases();
  if (group == "compression") return compression_cases();
  // A process of its own: NCCL reads NCCL_LAUNCH_ORDER_IMPLICIT only once.
  if (group == "batch_norm")
    return {{"model.name=cnn", "model.cnn={hidden: 128, dropout: 0, synchronised_norm: true}"}};
  throw Error(Fault::config, "there is no group '" + group + "'");
}

class Comparison {
 public:
  Comparison(comm::World& world, std::string directory, Overrides tested)
      : world_(world),
        directory_(std::move(directory)),
        tested_(std::move(tested)),
        stall_(world.rank(), std::chrono::seconds(kHung_s)),
        control_(host_collectives(tiny_config(directory_, "images"), world)) {
    if (world_.rank() == 0) {
      std::filesystem::remove_all(directory_);
      std::filesystem::create_directories(directory_);
      write_tiny_images(directory_ + "/images.h5");
    }
  }

  /// Collective. `change` applies to the reference only.
  bool agrees(const Overrides& settings, const Overrides& change = {}) {
    std::string name;
    for (const std::string& each : settings) name += " " + each;
    const Outcome expected = run(settings + change, "reference of" + name);
    Overrides tested = settings + tested_;
    if (name.find("asynchronous") != std::string::npos) tested.push_back("sync.hybrid.replay=" + last_run());
    const auto start = std::chrono::steady_clock::now();
    const Outcome actual = run(tested, name);
    const std::chrono::duration<double> took = std::chrono::steady_clock::now() - start;

    const double loss = expected.evaluation.values.back().second;
    const double error = std::abs(actual.evaluation.values.back().second - loss);
    const double tolerance =
        name.find("compress.") == std::string::npos ? kExactTolerance : kCompressedTolerance;
    const auto bytes = static_cast<double>(expected.end.wire_bytes);
    const auto sent = static_cast<double>(actual.end.wire_bytes);
    const auto hashes = control_.gather(static_cast<std::int64_t>(actual.end.parameter_hash));
    const bool one_model = std::ranges::count(hashes, hashes.front()) == world_.size();
    const bool same = one_model && error <= tolerance && std::abs(sent - bytes) < kBytesTolerance * bytes;
    if (world_.rank() != 0) return control_.sum(0.0) > 0;
    std::fprintf(stderr, "%s loss %.5f, error %.1e; sent %.0f of %.0f bytes;%s %.1f s;%s%s\n",
                 same ? "same   " : "DIFFERS", loss, error, sent, bytes, one_model ? "" : " REPLICAS DIFFER;",
                 took.count(), name.c_str(), change.empty() ? "" : " (negative control)");
    return control_.sum(same ? 1.0 : 0.0) > 0;
  }

 private:
  [[nodiscard]] std::string last_run() const { return directory_ + "/" + std::to_string(runs_); }

  Outcome run(const Overrides& settings, const std::string& name) {
    ++runs_;
    stall_.enter(name);
    if (world_.rank() == 0) std::filesystem::create_directories(last_run());
    control_.barrier();
    try {
      const Config config = tiny_config(directory_, "images", kCommon + settings);
      return train(config, world_, *make_silent_log(), {.run_directory = last_run()});
    } catch (const std::exception& error) {
      std::fprintf(stderr, "rank %d FAILED in %s: %s\n", world_.rank(), name.c_str(), error.what());
      comm::abort_job(1);
    }
  }

  comm::World& world_;
  std::string directory_;
  Overrides tested_;
  StallReport stall_;
  comm::Control control_;
  int runs_ = 0;
};

}  // namespace
}  // namespace lockstep::trainer

int main(int argc, char** argv) try {
  using namespace lockstep;
  const auto world = comm::make_mpi_world(&argc, &argv);
  const trainer::Overrides tested(argv + 3, argv + argc);
  if (std::string why;
      std::ranges::count(tested, "device.name=cuda") > 0 && visible_devices(DeviceKind::cuda, why) == 0) {
    std::printf("skipped: %s\n", why.c_str());
    return 0;
  }
  trainer::Comparison comparison(*world, argv[1], tested);
  const std::vector<trainer::Overrides> cases = trainer::cases_of(argv[2]);
  int failures = 0;
  for (const trainer::Overrides& each : cases) failures += comparison.agrees(each) ? 0 : 1;
  // A tenth of the gradient is less than what one of up to four ranks contributes.
  failures += comparison.agrees(cases.front(), {"rate.peak=0.045"}) ? 1 : 0;
  return failures == 0 ? 0 : 1;
} catch (const std::exception& error) {
  std::printf("failed: %s\n", error.what());
  return 1;
}
