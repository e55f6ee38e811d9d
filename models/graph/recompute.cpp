#include "models/graph/recompute.h"

#include <algorithm>
#include <limits>

#include "models/graph/plan.h"

namespace lockstep::models {
namespace {

/// Per value: it is fed, or a unit of another segment reads it.
std::vector<bool> kept_values(const Graph& graph, const Units& units, const std::vector<int>& starts) {
  std::vector<bool> kept(graph.values().size(), true);
  std::vector<std::ptrdiff_t> made_in(graph.values().size(), -1);
  for (int u = 0; u < std::ssize(units.units); ++u) {
    const Unit& unit = units.units[at(u)];
    const std::ptrdiff_t segment = std::ranges::upper_bound(starts, u) - starts.begin();
    for (int input : unit.inputs) {
      if (made_in[at(input)] != segment) kept[at(input)] = true;
    }
    made_in[at(unit.output)] = segment;
    kept[at(unit.output)] = false;
  }
  return kept;
}

/// Units of the segment [first, end) whose output or saved tensor backward or one of these units needs.
std::vector<int> repeated_units(const Units& units, const std::vector<BackwardStep>& backward,
                                const std::vector<bool>& kept, int first, int end) {
  std::vector<bool> wanted(kept.size(), false);  // per value; its readers are visited before its producer
  std::vector<int> repeated;
  for (int u = end; u-- > first;) {
    const Unit& unit = units.units[at(u)];
    const bool runs = backward[at(u)].runs;
    const bool is_read = wanted[at(unit.output)] || (runs && unit.kernel->backward_needs_output());
    const bool repeats = (runs && unit.kernel->saved_bytes() > 0) || (is_read && !kept[at(unit.output)]);
    if (repeats) repeated.push_back(u);
    for (std::size_t i = 0; i < unit.inputs.size(); ++i) {
      if (repeats || (runs && unit.kernel->backward_needs_input(static_cast<int>(i))))
        wanted[at(unit.inputs[i])] = true;
    }
  }
  std::ranges::reverse(repeated);
  return repeated;
}

/// Bytes that decide where to cut.
struct Sizes {
  std::vector<std::int64_t> inner;     ///< per unit: output and saved tensor
  std::vector<std::int64_t> crossing;  ///< per unit: values made by it or before that later units read
};

Sizes sizes_of(const Graph& graph, const Units& units) {
  const std::size_t count = units.units.size();
  std::vector<int> last_reader(graph.values().size(), -1);
  for (std::size_t u = 0; u < count; ++u) {
    for (int input : units.units[u].inputs) last_reader[at(input)] = static_cast<int>(u);
  }
  Sizes sizes{std::vector<std::int64_t>(count), std::vector<std::int64_t>(count)};
  for (std::size_t u = 0; u < count; ++u) {
    const int output = units.units[u].output;
    const auto bytes = static_cast<std::int64_t>(units.bytes(output));
    sizes.inner[u] = bytes + static_cast<std::int64_t>(units.units[u].kernel->saved_bytes());
    for (int after = static_cast<int>(u); after < last_reader[at(output)]; ++after)
      sizes.crossing[at(after)] += bytes;
  }
  return sizes;
}

/// Cuts so that no segment of several units holds more than `most` bytes and the values that cross cuts are
/// as few bytes as can be.
std::vector<int> cut(const Sizes& sizes, std::int64_t most) {
  const int count = static_cast<int>(sizes.inner.size());
  std::vector<std::int64_t> best(at(count) + 1, std::numeric_limits<std::int64_t>::max());
  std::vector<int> from(at(count) + 1, 0);  // where the segment that ends here begins
  best[0] = 0;
  for (int end = 1; end <= count; ++end) {
    std::int64_t held = 0;
    for (int first = end; first-- > 0;) {
      held += sizes.inner[at(first)];
      if (held > most && first + 1 < end) break;
      const std::int64_t cost = best[at(first)] + (first > 0 ? sizes.crossing[at(first - 1)] : 0);
      if (cost >= best[at(end)]) continue;
      best[at(end)] = cost;
      from[at(end)] = first;
    }
  }
  std::vector<int> starts;
  for (int end = count; end > 0; end = from[at(end)]) starts.push_back(from[at(end)]);
  std::reverse(starts.begin(), starts.end());
  return starts;
}

}  // namespace

int Timeline::repeated() const noexcept {
  return static_cast<int>(std::ranges::count_if(events, [](const auto& event) { return event.forward; }));
}

Timeline make_timeline(const Graph& graph, const Units& units, const std::vector<BackwardStep>& backward,
                       const std::vector<int>& starts) {
  const int count = static_cast<int>(units.units.size());
  Timeline line;
  line.again.assign(at(count), -1);
  line.backward.assign(at(count), -1);
  line.kept = kept_values(graph, units, starts);
  const auto add_event = [&](int u, bool forward) {
    (forward ? line.again : line.backward)[at(u)] = count + static_cast<int>(line.events.size());
    line.events.push_back({u, forward});
  };
  for (std::size_t segment = starts.size(); segment-- > 0;) {
    const bool is_last = segment + 1 == starts.size();
    const int first = starts[segment], end = is_last ? count : starts[segment + 1];
    if (!is_last) {
      for (int u : repeated_units(units, backward, line.kept, first, end)) add_event(u, true);
    }
    for (int u = end; u-- > first;) add_event(u, false);
  }
  return line;
}

Timeline plan_recompute(const Graph& graph, const Units& units, const std::vector<BackwardStep>& backward) {
  const Sizes sizes = sizes_of(graph, units);
  std::int64_t whole = 0;
  for (std::int64_t bytes : sizes.inner) whole += bytes;
  Timeline best = make_timeline(graph, units, backward, {0});
  std::size_t least = plan_memory(graph, units, backward, true, best).arena.bytes;
  // Memory is flat around its least (about the root of the number of layers): steps of a quarter find it.
  for (double parts = 2; parts <= static_cast<double>(sizes.inner.size()); parts *= 1.25) {
    const auto most = static_cast<std::int64_t>(static_cast<double>(whole) / parts);
    Timeline line = make_timeline(graph, units, backward, cut(sizes, most));
    const std::size_t bytes = plan_memory(graph, units, backward, true, line).arena.bytes;
    if (bytes >= least) continue;
    least = bytes;
    best = std::move(line);
  }
  return best;
}

}  // namespace lockstep::models
