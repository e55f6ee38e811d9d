#include "trainer/run/diagnose.h"

#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <array>
#include <cmath>
#include <sstream>
#include <string_view>
#include <vector>

#include "comm/collectives.h"
#include "core/device/memory.h"
#include "core/error.h"
#include "core/hash.h"
#include "core/random.h"

namespace lockstep::trainer {

namespace {

/// The most samples or ranks that a message lists.
constexpr std::size_t kNamed = 8;

std::string sample_list(const Microbatch& batch) {
  const std::span listed(batch.indices.data(), std::min(batch.indices.size(), kNamed));
  return fmt::format("{}{}", fmt::join(listed, ", "), batch.indices.size() > kNamed ? ", ..." : "");
}

/// The first parameter, in the order of the backward pass, whose gradient has NaN or Inf.
std::string first_bad_slot(const ParameterStore& store) {
  for (const Slot& slot : store.layout().slots()) {
    const std::vector<float> gradient = read_slot(slot, store.gradients());
    if (!std::ranges::all_of(gradient, [](float value) { return std::isfinite(value); })) return slot.name;
  }
  return {};
}

/// What is wrong with one microbatch, or empty.
std::string examine(Replica& replica, const Microbatch& batch, FlatSpan statistics, Stream& compute) {
  const FlatArray loss_sum = make_array(replica.device(), Dtype::f32, 1);
  models::Pass pass = replica.pass(models::Mode::train, replica.store().values());
  pass.statistics = statistics;
  pass.first_sample = batch.first_position;
  replica.module().feed(batch, compute);
  replica.module().forward(pass, compute);
  for (std::size_t head = 0; head < replica.spec().heads.size(); ++head)
    replica.module().add_loss(head, static_cast<float*>(loss_sum.span.data), compute);
  replica.module().backward(
      pass, [](int) {}, compute);
  compute.synchronize();
  float loss = 0;
  copy_to_host(loss_sum.span, &loss);
  const std::string slot = first_bad_slot(replica.store());
  if (std::isfinite(loss) && slot.empty()) return {};
  return std::string(std::isfinite(loss) ? "the loss is finite" : "the loss is NaN or Inf") +
         (slot.empty() ? "" : ", first non-finite gradient in parameter '" + slot + "'") + ", samples " +
         sample_list(batch);
}

/// Collective. The same text on every rank.
std::string diagnose_nonfinite(Replica& replica, data::Loader& loader, std::int64_t microbatches,
                               comm::Control& control, Stream& compute) {
  const FlatArray statistics = make_array(replica.device(), Dtype::f32, replica.store().state().count);
  replica.refresh_working(replica.store().values(), compute);  // it may hold predicted weights
  std::string mine;
  // A pass may communicate, so every rank runs all of them.
  for (std::int64_t j = 0; j < microbatches; ++j) {
    const std::string found = examine(replica, loader.next(), statistics.span, compute);
    if (mine.empty()) mine = found;
  }
  std::string all;
  const std::vector<int> affected = control.ranks_where(!mine.empty());
  for (std::size_t i = 0; i < affected.size() && i < kNamed; ++i)
    all += (i == 0 ? "rank " : "; rank ") + std::to_string(affected[i]) + ": " +
           control.broadcast(mine, affected[i]);
  if (affected.size() > kNamed) all += "; and " + std::to_string(affected.size() - kNamed) + " more rank(s)";
  return all.empty() ? "the local gradients of all ranks are finite when recomputed: their sum overflowed in "
                       "the all-reduce, or the parameters have changed since"
                     : all;
}

}  // namespace

void count_skipped_steps(RunContext& run, const SkippedSteps& skipped) {
  const auto first =
      static_cast<std::int64_t>(-run.control.maximum(-static_cast<double>(skipped.first_step)));
  const std::string cause =
      diagnose_nonfinite(run.replica, *run.loader, skipped.microbatches, run.control, *run.compute);
  const Options settings = run.config.section("train");
  const bool may_skip =
      settings.text("on_nonfinite") != "stop" || run.control.any(run.workload->discarded_gradients());
  run.progress.skips += skipped.count;
  if (may_skip && run.progress.skips <= settings.integer("max_skips"))
    return run.note("skipped step " + std::to_string(first) + ": " + cause);
  throw Error(Fault::diverged, "step " + std::to_string(first) + " produced NaN or Inf: " + cause,
              may_skip
                  ? "more than train.max_skips steps were skipped: lower the learning rate or clip gradients"
                  : "lower the learning rate, clip gradients (train.clip_norm), or set "
                    "train.on_nonfinite=skip; check the data for NaN with `lockstep data info`, and set "
                    "data.missing=mask to replace missing values with the mean");
}

void require_same_settings(const Config& config, comm::Control& control) {
  const std::string own = config.resolved();
  const std::string first = control.broadcast(own);
  if (first == own) return;
  for (std::string change : config.changes_since(Config::parse(first, "rank 0", {}, config.schema()))) {
    const auto is_own = [&](const char* section) { return change.starts_with(section); };
    if (std::ranges::any_of(std::array{"data.", "device.", "init.", "run."}, is_own)) continue;
    constexpr std::string_view kNow = ", now ";
    change.replace(change.rfind(kNow), kNow.size(), " on rank 0, ");
    throw Error(Fault::config, "ranks have different settings: " + change + " here",
                "start all ranks with the same config and the same --set options");
  }
}

void require_same_storage(const SlotLayout& layout, comm::Control& control) {
  const auto order_of = [](const Slot& slot) { return slot.storage ? slot.storage->name() : "dense"; };
  std::string orders;
  for (const Slot& slot : layout.slots()) orders += slot.name + " " + order_of(slot) + "\n";
  const std::vector<std::int64_t> hashes = control.gather(static_cast<std::int64_t>(name_hash(orders)));
  const auto other = std::ranges::find_if(hashes, [&](std::int64_t hash) { return hash != hashes[0]; });
  if (other == hashes.end()) return;
  const auto rank = static_cast<int>(other - hashes.begin());
  std::istringstream first(control.broadcast(orders, 0)), second(control.broadcast(orders, rank));
  std::string here, there;
  while (here == there && std::getline(first, here) && std::getline(second, there)) {
  }
  throw Error(
      Fault::device,
      "rank " + std::to_string(rank) + " stores weights in a different memory layout (" + there +
          ") than rank 0 (" + here + "): their processors differ",
      "train on nodes of one CPU type (sbatch --constraint), or limit all ranks to the instruction set of "
      "the oldest CPU: export ONEDNN_MAX_CPU_ISA=AVX2 (with mpirun: -x ONEDNN_MAX_CPU_ISA=AVX2)");
}

void check_replicas_agree(const ParameterStore& store, std::int64_t step, comm::Control& control) {
  if (control.size() == 1) return;
  const auto own = static_cast<std::int64_t>(store.parameter_hash());
  const std::vector<std::int64_t> hashes = control.gather(own);
  for (std::size_t rank = 0; rank < hashes.size(); ++rank) {
    if (hashes[rank] == hashes[0]) continue;
    // A shared error leads to no rescue checkpoint, which could be that of the wrong replica.
    throw comm::SharedError(
        Error(Fault::communication,
              "rank " + std::to_string(rank) + " has different parameters (" +
                  hash_text(static_cast<std::uint64_t>(hashes[rank])) + ") than rank 0 (" +
                  hash_text(static_cast<std::uint64_t>(hashes[0])) + ") at step " + std::to_string(step),
              "all ranks must run the same program on the same kind of processor and read the same files"));
  }
}

}  // namespace lockstep::trainer
