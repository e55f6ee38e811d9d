#include "trainer/setup/run_plan.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <bit>
#include <functional>
#include <set>
#include <string_view>
#include <utility>

#include "comm/compress/rules.h"
#include "comm/device_transport.h"
#include "comm/link_text.h"
#include "core/config/presets.h"
#include "trainer/optim/parameter_rates.h"
#include "trainer/setup/all_reduce_plan.h"
#include "trainer/setup/balancing.h"
#include "trainer/setup/compression.h"
#include "trainer/setup/convergence.h"
#include "trainer/setup/duration.h"
#include "trainer/setup/evaluation_settings.h"
#include "trainer/setup/parts.h"
#include "trainer/setup/placement.h"
#include "trainer/setup/synchronisation.h"

namespace lockstep::trainer {
namespace {

constexpr auto kNoCompression = "set compress.name to none and leave compress.rules empty";

/// Runs a check that a component makes itself, and adds what it rejects to `conflicts`.
void collect(std::vector<Error>& conflicts, const std::function<void()>& check) {
  try {
    check();
  } catch (const Error& error) {
    if (error.fault() != Fault::config) throw;
    const auto same = [&](const Error& other) { return std::string_view(other.what()) == error.what(); };
    if (std::ranges::none_of(conflicts, same)) conflicts.push_back(error);
  }
}

class RunPlanner {
 public:
  RunPlanner(const Config& config, const RunSite& site, const WorkloadTraits& workload)
      : config_(config),
        site_(site),
        workload_(workload),
        train_(config.section("train")),
        ranks_(site.ranks.value_or(kSeveralRanks)),
        device_{site.device.value_or(DeviceKind::cuda)} {
    plan_.sync = sync_options(config, ranks_, site.resumed.has_value());
    exchange_ = exchange_options(config, plan_.sync);
  }

  RunPlan plan() && {
    plan_batch();
    attempt([&] { plan_all_reduce(config_, site_, exchange_.compression, plan_); });
    check_saved_optimizer();
    check_components();
    check_reproducible();
    check_compression();
    check_rule();
    check_device();
    check_measurements();
    return std::move(plan_);
  }

 private:
  void reject_if(bool conflict, const std::string& what, const std::string& hint) {
    if (conflict) plan_.conflicts.emplace_back(Fault::config, what, hint);
  }
  void add(const std::vector<Error>& more) {
    plan_.conflicts.insert(plan_.conflicts.end(), more.begin(), more.end());
  }
  void attempt(const std::function<void()>& check) { collect(plan_.conflicts, check); }

  [[nodiscard]] bool compressed() const { return exchange_.compression.any(); }
  [[nodiscard]] bool half_gradients() const { return train_.text("gradients") == "bf16"; }
  [[nodiscard]] const std::string& norm_key() const { return workload_.synchronised_norm; }
  /// The ranks that share the batch.
  [[nodiscard]] int workers() const { return ranks_ - plan_.sync.traits.server_ranks; }
  /// Of a step over all ranks; 0: unknown.
  [[nodiscard]] std::int64_t microbatches() const {
    return plan_.batch.global == 0 ? 0 : plan_.batch.global / plan_.batch.microbatch;
  }

  void plan_batch();
  void check_saved_optimizer();
  void note_resumed_batch(const BatchSize& before);
  void check_components();
  void check_reproducible();
  void check_compression();
  [[nodiscard]] std::vector<Error> rule_conflicts(const SyncTraits& rule, int ranks) const;
  void check_rule();
  void check_device();
  void check_measurements();

  const Config& config_;
  const RunSite& site_;
  const WorkloadTraits& workload_;
  Options train_;
  comm::ExchangeOptions exchange_;
  int ranks_;
  Device device_;  ///< where it is unknown, a GPU: that supports every precision
  RunPlan plan_;
};

void RunPlanner::plan_batch() {
  if (!site_.ranks) return plan_balancing(config_, workload_, site_.ranks, plan_);
  const Options batch = config_.section("batch");
  const bool synchronised = !norm_key().empty();
  const auto kept =
      site_.resumed
          ? kept_batch_size(batch, train_, workers(), *site_.resumed,
                            {synchronised || half_gradients(), config_.section("run").boolean("noise_scale")})
          : std::nullopt;
  const auto chosen = kept ? kept : uneven_batch_size(config_, workers(), plan_);
  attempt([&] { plan_.batch = chosen ? *chosen : batch_size(batch, train_, workers()); });
  plan_balancing(config_, workload_, site_.ranks, plan_);
  attempt([&] { check_length(train_); });
  if (microbatches() == 0) {
    reject_if(synchronised && batch.integer("global") % workers() != 0,
              norm_key() + " needs the same number of samples on every rank",
              "set batch.global to a multiple of the number of ranks, or turn synchronised batch norm off");
    return;
  }
  if (kept && kept->global != site_.resumed->size.global)
    plan_.notes.push_back(
        fmt::format("{} ranks cannot share the global batch of {} under these settings: resuming with the "
                    "nearest batch size that they can share",
                    workers(), site_.resumed->size.global));
  if (site_.resumed) note_resumed_batch(site_.resumed->size);
  reject_if(synchronised && microbatches() % workers() != 0,
            fmt::format("{} is on, but {} ranks cannot share {} microbatches per step equally", norm_key(),
                        workers(), microbatches()),
            "choose batch.global and batch.microbatch so that all ranks get the same number of microbatches, "
            "or turn synchronised batch norm off");
  reject_if(half_gradients() && microbatches() > workers(),
            "train.gradients bf16 does not support gradient accumulation over several microbatches",
            "set batch.microbatch to the per-rank batch size, or train.gradients to f32");
}

void RunPlanner::note_resumed_batch(const BatchSize& before) {
  const BatchSize& now = plan_.batch;
  const std::int64_t per_rank = config_.section("batch").integer("per_rank");
  const bool uneven = microbatches() % workers() != 0;
  if (before.global != now.global) {
    plan_.notes.push_back(
        fmt::format("the global batch changes from {} to {} samples; epochs are counted as if all steps had "
                    "used the new size",
                    before.global, now.global));
  } else if (uneven || before.microbatch != now.microbatch ||
             (per_rank > 0 && per_rank * workers() != now.global)) {
    plan_.notes.push_back(fmt::format(
        "keeping the global batch of {}: {} microbatch(es) of {} on {} rank(s){}", now.global, microbatches(),
        now.microbatch, workers(), uneven ? "; a smaller batch.microbatch balances the ranks better" : ""));
  }
}

/// Components check their own settings when they are made.
void RunPlanner::check_components() {
  attempt([&] { static_cast<void>(module_options(config_, device_, 1, true)); });
  if (workload_.check) attempt(workload_.check);
  attempt([&] { check_factor_rules(config_.section("optimizer")); });
  if (const Options run = config_.section("run"); !run.text("time_limit").empty())
    attempt([&] { static_cast<void>(duration_s(run.text("time_limit"), run.where("time_limit"))); });
  attempt([&] {
    static_cast<void>(comm::split_into_buckets({}, exchange_.bucket_bytes, exchange_.first_bucket_bytes));
  });
}

void RunPlanner::check_saved_optimizer() {
  const auto& now = optimizers().row(config_.part_name("optimizer"));
  const std::string kind = site_.resumed ? site_.resumed->optimizer_kind : "";
  if (kind.empty() || kind == now.traits.state_kind || kind == now.traits.restarts_from) return;
  if (kind == kOpaqueOptimizer) return;  // known only once the model is built
  std::string names;
  for (const auto& row : optimizers().rows())
    if (row.traits.state_kind == kind) names.append(names.empty() ? "" : " or ").append(row.name);
  plan_.conflicts.emplace_back(
      Fault::checkpoint,
      fmt::format("the checkpoint holds optimizer state of kind '{}', which '{}' cannot use", kind, now.name),
      "resume with --set optimizer.name=" + names + ", or start a new run with this one as init.weights");
}

void RunPlanner::check_reproducible() {
  if (!train_.boolean("reproducible")) return;
  reject_if(plan_.all_reduce && !plan_.all_reduce->layout_invariant(),
            fmt::format("reproducible mode cannot use allreduce.name '{}': its rounding depends on the "
                        "number of ranks or the bucket size",
                        plan_.algorithm),
            "use allreduce.name hierarchical, halving_doubling or recursive_doubling");
  reject_if(compressed(),
            fmt::format("reproducible mode cannot use compress.name '{}': the compression error depends on "
                        "ranks and buckets",
                        exchange_.compression.name),
            kNoCompression);
  reject_if(half_gradients(),
            "train.gradients bf16 cannot be reproducible: its rounding depends on the number of ranks",
            "set train.gradients to f32");
  reject_if(device_.kind == DeviceKind::cpu && device_settings(config_, device_).integer("threads") != 1,
            "reproducible mode needs one thread per rank: the number of threads changes the rounding",
            "set device." + config_.part_name("device") + ".threads to 1");
  const auto warn = [&](const std::string& setting) {
    plan_.notes.push_back("train.reproducible: with " + setting +
                          " results are reproducible only on the same number of ranks");
  };
  if (!norm_key().empty()) warn(norm_key());
  if (!workload_.rank_dependent_order.empty()) warn(workload_.rank_dependent_order);
  if (site_.ranks && (!std::has_single_bit(static_cast<unsigned>(ranks_)) || microbatches() % ranks_ != 0))
    warn(fmt::format("{} microbatches on {} ranks", microbatches(), ranks_));
}

void RunPlanner::check_compression() {
  reject_if(compressed() && half_gradients(), "train.gradients bf16 cannot be compressed further",
            kNoCompression);
  attempt([&] {
    add(momentum_conflicts(config_, plan_.sync));
    if (ranks_ == 1 && plan_.conflicts.empty())
      for (const Error& conflict : momentum_conflicts(config_, sync_options(config_, kSeveralRanks)))
        plan_.notes.push_back(fmt::format("this configuration runs on one rank only: {}", conflict.what()));
    for (const std::string& name : comm::SlotRules(exchange_.compression).names())
      attempt([&] { check_compressors(exchange_.compression, {name}, ranks_); });
  });
}

std::vector<Error> RunPlanner::rule_conflicts(const SyncTraits& rule, int ranks) const {
  std::vector<Error> conflicts = rule.conflicts;
  const auto exclude = [&](bool conflict, const std::string& what, const std::string& hint) {
    if (conflict)
      conflicts.emplace_back(Fault::config, fmt::format("sync.name '{}' {}", plan_.sync.name, what),
                             hint + ", or sync.name to bulk");
  };
  const bool diverging = rule.local() && ranks > 1, decoupled = diverging || rule.lead > 0;
  constexpr std::int64_t kLongestHalfDelay = 4;  // one overflow halves the loss scale for each step in flight
  exclude(rule.delay > kLongestHalfDelay && train_.text("precision") == "f16",
          "with a delay above 4 steps learns of an overflow of f16 too late", "set train.precision to bf16");
  exclude(diverging && train_.boolean("reproducible"),
          "cannot be reproducible: local updates depend on the number of ranks",
          "set train.reproducible to false");
  exclude(rule.lead > 0 && !rule.local() && config_.section("optimizer").boolean("shard"),
          "does not synchronise ranks in every step, which a sharded optimizer (optimizer.shard) needs",
          "set optimizer.shard to false");
  exclude(decoupled && !norm_key().empty(),
          "does not synchronise ranks in every step, which synchronised batch norm needs",
          "set " + norm_key() + " to false");
  exclude(rule.asynchronous && !workload_.rank_dependent_order.empty(),
          "with asynchronous groups needs every rank to read every sample, unlike " +
              workload_.rank_dependent_order,
          "set sync.hybrid.asynchronous to false");
  exclude(rule.cpu_only && site_.device == DeviceKind::cuda,
          "runs on the CPU only, but the model is on a GPU", "set device to cpu");
  return conflicts;
}

void RunPlanner::check_rule() {
  const SyncTraits& rule = plan_.sync.traits;
  if (site_.ranks && rule.misfit) plan_.conflicts.push_back(*rule.misfit);
  if (!rule.note.empty()) plan_.notes.push_back(rule.note);
  if (const std::string text = preset_text(config_); !text.empty()) plan_.notes.push_back(text);
  if (const std::string text = lossy_preset_note(config_); !text.empty()) plan_.notes.push_back(text);
  // A single replica has nothing to drift from.
  if (const std::string text = convergence_warning(plan_.sync);
      !text.empty() && (ranks_ > 1 || !rule.local()))
    plan_.notes.push_back(text);
  add(rule_conflicts(rule, ranks_));
  if (ranks_ > 1) return;
  for (const Error& conflict : rule_conflicts(sync_options(config_, kSeveralRanks).traits, kSeveralRanks))
    plan_.notes.push_back(fmt::format("this configuration runs on one rank only: {}", conflict.what()));
}

void RunPlanner::check_device() {
  const auto& transport = comm::transports().row(config_.part_name("transport"));
  reject_if(transport.traits.needs_gpu && site_.device == DeviceKind::cpu,
            fmt::format("transport '{}' moves GPU buffers, but the device is the CPU", transport.name),
            "set transport.name to mpi (or allreduce.name, if that is nccl), or device to cuda");
  if (site_.device != DeviceKind::cuda) return;
  reject_if(!site_.one_node && plan_.all_reduce && plan_.all_reduce->peer() != nullptr,
            fmt::format("allreduce.name '{}' needs all GPUs in one node", plan_.algorithm),
            "set allreduce.name to library or hierarchical");
  if (device_settings(config_, device_).text("graph") != "on") return;
  const auto uncapturable = [&](bool conflict, const std::string& why) {
    reject_if(conflict, "device.cuda.graph is on, but " + why, "set device.cuda.graph to auto");
  };
  uncapturable(transport.traits.through_host && ranks_ > 1, "communication is staged through host memory");
  uncapturable(!plan_.sync.traits.capturable, "sync.name '" + plan_.sync.name + "' cannot be captured");
  attempt([&] {
    const comm::CompressionOptions& compression = exchange_.compression;
    uncapturable(plan_.sync.traits.bulk() &&
                     !check_compressors(compression, comm::SlotRules(compression).names(), ranks_),
                 "this compression cannot be captured");
  });
}

void RunPlanner::check_measurements() {
  attempt([&] { check_evaluation_settings(config_, plan_); });
  const comm::LinkSimulation simulation = link_simulation(config_.untracked());
  if (!simulation.link.empty()) attempt([&] { static_cast<void>(comm::parse_link(simulation.link)); });
  reject_if(simulation.delays(site_.ranks.value_or(0)) && plan_.all_reduce && plan_.all_reduce->library(),
            "debug.link cannot delay the all-reduce of the MPI or NCCL library",
            "set allreduce.name to an algorithm of Lockstep, such as ring");
  const bool bulk = plan_.sync.traits.bulk();
  reject_if(!bulk && config_.section("debug").integer("unsent_from") >= 0,
            "debug.unsent_from supports sync.name 'bulk' only", "remove it, or set sync.name to bulk");
  if (!config_.section("run").boolean("noise_scale")) return;
  reject_if(microbatches() == 1,
            "run.noise_scale needs at least two microbatches per step, but a step has only one",
            "set batch.microbatch to a fraction of the batch, or run.noise_scale to false");
  reject_if(!bulk, "run.noise_scale needs all ranks' gradients in each step",
            "set sync.name to bulk, or run.noise_scale to false");
  attempt([&] {
    reject_if(!comm::SlotRules(exchange_.compression).names().empty(),
              "run.noise_scale needs uncompressed gradients",
              "set compress.name to none, or run.noise_scale to false");
  });
}

}  // namespace

RunPlan plan_run(const Config& config, const RunSite& site, const WorkloadTraits& workload) {
  return RunPlanner(config, site, workload).plan();
}

std::vector<Error> model_conflicts(const Config& config, const RunPlan& plan, const SlotLayout& parameters,
                                   int ranks) {
  const SlotLayout trainable = parameters.trainable();
  const comm::ExchangeOptions exchange = exchange_options(config, plan.sync);
  std::vector<Error> conflicts;
  collect(conflicts, [&] { static_cast<void>(make_optimizer(config, parameters, trainable, Device{})); });
  std::set<std::string> used;
  for (const auto& [name, slots] : comm::SlotRules(exchange.compression).deal(trainable.slots()))
    used.insert(name);
  collect(conflicts, [&] { check_compressors(exchange.compression, used, ranks); });
  const auto buckets = std::min(
      std::ssize(trainable.slots()),
      std::ssize(comm::split_into_buckets(parameters, exchange.bucket_bytes, exchange.first_bucket_bytes)));
  if (const std::int64_t fragments = plan.sync.traits.fragments; fragments > 1 && buckets < fragments) {
    conflicts.emplace_back(Fault::config,
                           fmt::format("{}: {} buckets cannot be split into {} fragments",
                                       plan.sync.settings.where("fragments"), buckets, fragments),
                           "lower exchange.bucket_mib and exchange.first_bucket_mib, or use fewer fragments");
  }
  return conflicts;
}

void require_none(const std::vector<Error>& conflicts) {
  if (conflicts.empty()) return;
  if (conflicts.size() == 1) throw Error(conflicts.front());
  std::string what = fmt::format("the configuration has {} conflicts:", conflicts.size()), hints;
  for (std::size_t i = 0; i < conflicts.size(); ++i) {
    what += fmt::format("\n    ({}) {}", i + 1, conflicts[i].what());
    hints += fmt::format("\n    ({}) {}", i + 1, conflicts[i].hint());
  }
  throw Error(Fault::config, what, hints);
}

RunPlan require_plan(const Config& config, const RunSite& site, const WorkloadTraits& workload) {
  RunPlan plan = plan_run(config, site, workload);
  require_none(plan.conflicts);
  return plan;
}

}  // namespace lockstep::trainer
