#include "comm/allreduce/stages.h"

#include <algorithm>
#include <bit>
#include <span>
#include <utility>

#include "comm/allreduce/group.h"

namespace lockstep::comm {
namespace {

template <class Vector>
auto& element_at(Vector& vector, std::int64_t index) {
  return vector[static_cast<std::size_t>(index)];
}

/// Returns, for each stage that joins `units` ranks or nodes, the first unit of each of its groups.
std::vector<std::vector<int>> first_units(int units, int width_bits) {
  if (units == 1) return {};
  // The first `extra` members stand for two units each, so the first stage takes half as many members.
  const int members = static_cast<int>(std::bit_floor(static_cast<unsigned>(units))), extra = units - members;
  std::vector<std::vector<int>> stages;
  for (int span = 1 << (extra > 0 ? width_bits - 1 : width_bits);; span <<= width_bits) {
    std::vector<int>& firsts = stages.emplace_back();
    for (int member = 0; member < members; member += span) firsts.push_back(member + std::min(member, extra));
    if (span >= members) return stages;
  }
}

/// Unlike those of chunk_of(), these chunks nest if one number of parts divides another.
Range nested_chunk(Range range, std::int64_t parts, std::int64_t index) {
  const std::int64_t first = range.count * index / parts;
  return {range.first + first, range.count * (index + 1) / parts - first};
}

/// Returns `count` more elements of the workspace, which follows an array of `length` elements.
Range append_workspace(Plan& plan, std::int64_t length, std::int64_t count) {
  return {length + std::exchange(plan.workspace, plan.workspace + count), count};
}

}  // namespace

Stages::Stages(const Topology& topology, int width_bits)
    : positions_(static_cast<std::size_t>(topology.ranks())), levels_(1) {
  std::vector<int> node_firsts;
  std::vector<std::vector<std::vector<int>>> in_node;
  for (int node = 0; node < topology.nodes(); ++node) {
    node_firsts.push_back(static_cast<int>(ranks_.size()));
    for (const int rank : topology.ranks_of(node)) {
      element_at(positions_, rank) = static_cast<int>(ranks_.size());
      ranks_.push_back(rank);
    }
    in_node.push_back(first_units(topology.size_of(node), width_bits));
    inside_ = std::max(inside_, static_cast<int>(in_node.back().size()));
  }
  for (int stage = 0; stage < inside_; ++stage) {
    std::vector<int> bounds;
    for (std::size_t node = 0; node < in_node.size(); ++node) {
      const bool is_joined = stage >= std::ssize(in_node[node]);
      for (const int first : is_joined ? std::vector{0} : element_at(in_node[node], stage))
        bounds.push_back(node_firsts[node] + first);
    }
    add_level(std::move(bounds));
  }
  for (std::vector<int>& bounds : first_units(topology.nodes(), width_bits)) {
    for (int& first : bounds) first = element_at(node_firsts, first);
    add_level(std::move(bounds));
  }
}

void Stages::add_level(std::vector<int> bounds) {
  bounds.push_back(static_cast<int>(ranks_.size()));
  int width = 1;
  for (std::size_t i = 1; i < bounds.size(); ++i) {
    const Range group{bounds[i - 1], bounds[i] - bounds[i - 1]};
    width = std::max(width, static_cast<int>(children_of(size() + 1, group).size()));
  }
  levels_.push_back({std::move(bounds), width});
}

Range Stages::group_of(int level, int position) const {
  if (level == 0) return {position, 1};
  const auto next = std::ranges::upper_bound(this->level(level).bounds, position);
  return {next[-1], next[0] - next[-1]};
}

std::vector<Range> Stages::children_of(int level, Range group) const {
  std::vector<Range> children;
  for (std::int64_t next = group.first; next < group.first + group.count; next += children.back().count)
    children.push_back(group_of(level - 1, static_cast<int>(next)));
  return children;
}

// The ranks of a group are sorted by the middle of the chunk that they own in their child. Each new chunk
// then lies within the rank's previous one, or nearly so if the children differ in size, so that a rank keeps
// what it needs and sends every other element once.
void Stages::assign_chunks() {
  levels_.front().owners = ranks_;
  levels_.front().chunks.assign(ranks_.size(), 0);
  std::vector<double> middles(ranks_.size(), 0.5);  // by rank, as a fraction of the array
  for (int stage = 0; stage < size(); ++stage) {
    Level& made = element_at(levels_, stage + 1);
    made.owners = level(stage).owners;
    made.chunks.resize(ranks_.size());
    for (std::size_t i = 1; i < made.bounds.size(); ++i) {
      const std::span owners(made.owners.begin() + made.bounds[i - 1], made.owners.begin() + made.bounds[i]);
      std::ranges::stable_sort(owners, {}, [&](int rank) { return element_at(middles, rank); });
      for (int chunk = 0; const int rank : owners) {
        element_at(middles, rank) = (chunk + 0.5) / static_cast<double>(owners.size());
        element_at(made.chunks, rank) = chunk++;
      }
    }
  }
}

std::vector<RangeTo> Stages::owners_of(int level, Range group, Range range, Range wanted) const {
  std::vector<RangeTo> parts;
  const std::int64_t end = wanted.first + wanted.count;
  for (std::int64_t next = wanted.first; next < end; next += parts.back().range.count) {
    const std::int64_t index = ((next - range.first + 1) * group.count - 1) / range.count;
    const Range chunk = nested_chunk(range, group.count, index);
    parts.push_back({element_at(this->level(level).owners, group.first + index),
                     {next, std::min(end, chunk.first + chunk.count) - next}});
  }
  return parts;
}

void Stages::add_scattered(Plan& plan, int rank, std::int64_t count, Range range, int first_round) const {
  const int position = element_at(positions_, rank);
  const auto own_chunk = [&](int index) {
    return nested_chunk(range, group_of(index, position).count, element_at(level(index).chunks, rank));
  };
  for (int stage = 0; stage < size(); ++stage) {
    Round& up = element_at(plan.rounds, first_round + stage);
    Round& down = element_at(plan.rounds, first_round + 2 * size() - 1 - stage);
    const Range group = group_of(stage + 1, position), own = own_chunk(stage + 1);
    const bool is_inner = stage < inside_ && inside_ < size();
    for (const auto& [owner, part, unused] : owners_of(stage + 1, group, range, own_chunk(stage))) {
      if (owner == rank) continue;
      up.sends.push_back({owner, part, is_inner});
      down.receives.push_back({owner, part});
    }
    std::vector<Range> operands;
    std::size_t mine = 0;
    for (const Range child : children_of(stage + 1, group)) {
      const bool is_mine = child == group_of(stage, position);
      if (is_mine) mine = operands.size();
      operands.push_back(is_mine ? own : append_workspace(plan, count, own.count));
      for (const auto& [holder, part, unused] : owners_of(stage, child, range, own)) {
        if (holder == rank) continue;
        up.receives.push_back({holder,
                               {operands.back().first + part.first - own.first, part.count},
                               Arrival::replace,
                               is_inner});
        down.sends.push_back({holder, part});
      }
    }
    add_balanced(up, operands, mine);
  }
}

// A rank gets the partial sum of another child from the rank at the same place in it, modulo its size.
Plan Stages::replicated(int rank, std::int64_t count) const {
  Plan plan;
  const int position = element_at(positions_, rank);
  for (int stage = 0; stage < size(); ++stage) {
    Round& round = plan.rounds.emplace_back();
    const Range own = group_of(stage, position);
    const std::int64_t place = position - own.first;
    std::vector<Range> operands;
    std::size_t mine = 0;
    for (const Range child : children_of(stage + 1, group_of(stage + 1, position))) {
      if (child == own) mine = operands.size();
      operands.push_back(child == own ? Range{0, count} : append_workspace(plan, count, count));
      if (child == own) continue;
      for (std::int64_t other = place; other < child.count; other += own.count)
        round.sends.push_back({element_at(ranks_, child.first + other), {0, count}});
      round.receives.push_back({element_at(ranks_, child.first + place % child.count), operands.back()});
    }
    add_balanced(round, operands, mine);
  }
  return plan;
}

}  // namespace lockstep::comm
