// The rows of a benchmark as a table in the columns of nccl-tests, and as JSON.
#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <nlohmann/json.hpp>

#include "comm/bench/bench_allreduce.h"
#include "comm/bench/bench_call.h"

namespace lockstep::comm {

namespace {

/// The shortest time of a size among baselines whose name begins with `prefix`; 0: none was measured.
double best_of(const std::vector<AllreduceRow>& rows, std::int64_t bytes, std::string_view prefix) {
  double best = 0;
  for (const AllreduceRow& row : rows) {
    if (row.bytes != bytes || !row.schedule.starts_with(prefix)) continue;
    best = best == 0 ? row.min_s : std::min(best, row.min_s);
  }
  return best;
}

BenchedCall call_of(const std::vector<AllreduceRow>& rows) {
  return rows.empty() ? BenchedCall{} : rows.front().call;
}

std::string title_of(const BenchedCall& call) {
  const bool has_root = call.kind == BenchedCall::Kind::broadcast;
  return std::string(name_of(call.kind)) + (has_root ? " from rank " + std::to_string(call.root) : "");
}

constexpr std::string_view kLibrary = "mpi_";
constexpr std::string_view kCopy = "copy";

}  // namespace

std::string bench_table(const World& world, const std::vector<AllreduceRow>& rows) {
  const bool beside = !rows.empty() && best_of(rows, rows.front().bytes, kCopy) > 0;
  const std::string more = beside ? fmt::format(" {:>7} {:>7}", "x mpi", "of copy") : "";
  // Slow links are sold in bits per second. The last size is the largest.
  constexpr std::int64_t kBandwidthBoundBytes = 1 << 16;  // smaller messages mostly measure the latency
  constexpr double kSlowBytesPerS = 1e8;                  // about Gigabit Ethernet
  const bool is_slow = std::ranges::any_of(rows, [&](const AllreduceRow& row) {
    return row.bytes == rows.back().bytes && row.bytes >= kBandwidthBoundBytes && row.algbw < kSlowBytesPerS;
  });
  const char* const unit = is_slow ? "(Mbit/s)" : "(GB/s)";
  const double scale = is_slow ? 8e-6 : 1e-9;
  std::string text = fmt::format("# {}: {} ranks, {}, rank 0 on {}, where {} rank(s) share {} processors\n",
                                 title_of(call_of(rows)), world.size(), world.description(), world.host(),
                                 world.local_size(), world.processors());
  text += "# time: median over iterations of the slowest rank, spread: (p75 - p25) / median\n";
  text +=
      fmt::format("#{:>11} {:>12} {:>6}  {:<26} {:>12} {:>12} {:>7} {:>9} {:>9}{} {:>7}\n", "size", "count",
                  "type", "algorithm", "time", "min", "spread", "algbw", "busbw", more, "#wrong");
  text +=
      fmt::format("#{:>11} {:>12} {:>6}  {:<26} {:>12} {:>12} {:>7} {:>9} {:>9}{} {:>7}\n", "(B)",
                  "(elements)", "", "", "(us)", "(us)", "(%)", unit, unit, std::string(more.size(), ' '), "");
  for (const AllreduceRow& row : rows) {
    const std::string ratios =
        beside ? fmt::format(" {:>7.2f} {:>7.2f}", best_of(rows, row.bytes, kLibrary) / row.min_s,
                             best_of(rows, row.bytes, kCopy) / row.min_s)
               : "";
    text += fmt::format(
        " {:>11} {:>12} {:>6}  {:<26} {:>12.1f} {:>12.1f} {:>7.1f} {:>9.3f} {:>9.3f}{} {:>7}\n", row.bytes,
        row.count, name_of(row.dtype), row.schedule, row.median_s * 1e6, row.min_s * 1e6, row.spread * 100,
        row.algbw * scale, row.busbw * scale, ratios, row.wrong < 0 ? "N/A" : std::to_string(row.wrong));
  }
  return text;
}

std::string bench_json(const World& world, const std::vector<AllreduceRow>& rows) {
  nlohmann::ordered_json out{{"ranks", world.size()},
                             {"collective", name_of(call_of(rows).kind)},
                             {"world", world.description()},
                             {"host", world.host()},
                             {"rows", nlohmann::ordered_json::array()}};
  for (const AllreduceRow& row : rows) {
    out["rows"].push_back(
        {{"bytes", row.bytes},
         {"count", row.count},
         {"type", name_of(row.dtype)},
         {"schedule", row.schedule},
         {"time_us", row.median_s * 1e6},
         {"min_us", row.min_s * 1e6},
         {"spread", row.spread},
         {"algbw_gb_s", row.algbw / 1e9},
         {"busbw_gb_s", row.busbw / 1e9},
         {"wrong", row.wrong < 0 ? nlohmann::ordered_json() : nlohmann::ordered_json(row.wrong)}});
  }
  return out.dump(2);
}

}  // namespace lockstep::comm
