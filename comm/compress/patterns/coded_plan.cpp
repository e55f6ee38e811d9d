#include "comm/compress/patterns/coded_plan.h"

#include <algorithm>
#include <limits>
#include <map>
#include <utility>

#include "comm/allreduce/rows.h"
#include "core/round_up.h"

namespace lockstep::comm {
namespace {

/// Follows the plan of one rank, and records what each block of the array and of the workspace consists of.
/// Unless they say otherwise, ranges count blocks.
class PlanTranslator {
 public:
  PlanTranslator(int rank, std::int64_t count, const PayloadLayout& layout)
      : rank_(rank), count_(count), layout_(layout), array_{0, blocks_in(count, layout.block)} {}

  CodedPlan translate(const Plan& plan) && {
    for (const Round& round : plan.rounds) add_round(round);
    for (const auto& [range, terms] : cells_in(array_)) add_sum(Kind::finish, range, terms);
    return std::move(made_);
  }

 private:
  using Kind = CodedStep::Kind;
  /// The blocks of a payload from `offset` on.
  struct Term {
    Range wire;  ///< the bytes of the entire payload
    std::int64_t blocks = 0;
    std::int64_t offset = 0;
    std::int64_t code_bytes = 0;  ///< of a block
  };
  /// A cell is a range whose values are the sum of these terms. Without terms, they are in `own`.
  using Terms = std::vector<Term>;
  using Cells = std::vector<std::pair<Range, Terms>>;

  void add_round(const Round& round) {
    if (round.holders.count > 1) encode(array_, round.holders, layout_.code_bytes);
    CodedStep exchange;
    for (const RangeTo& send : round.sends) {
      encode(send.range, {rank_, 1}, code_bytes(send.is_inner));
      exchange.messages.sends.push_back({send.to, joined(send.range).wire});
      made_.sent_bytes += exchange.messages.sends.back().range.count;
    }
    Terms arrived;
    for (const RangeFrom& receive : round.receives) {
      arrived.push_back(new_payload(receive.range.count, code_bytes(receive.is_inner)));
      exchange.messages.receives.push_back({receive.from, arrived.back().wire});
    }
    made_.steps.push_back(std::move(exchange));
    for (std::size_t i = 0; i < arrived.size(); ++i)
      combine({arrived[i]}, round.receives[i].range, round.receives[i].arrival);
    for (const Local& local : round.locals)
      for (const auto& [range, terms] : cells_in(local.from))
        combine(terms, {local.to.first + range.first - local.from.first, range.count}, local.arrival);
  }

  /// Makes every cell of `range` a single term. The rank itself continues with the rounded values too.
  void encode(Range range, Range holders, std::int64_t bytes) {
    for (const auto& [cell, terms] : cells_in(range)) {
      if (terms.size() == 1) continue;
      if (!terms.empty()) add_sum(Kind::sum, cell, terms);
      const Term payload = new_payload(cell.count, bytes);
      made_.steps.push_back(
          {terms.empty() ? Kind::encode_own : Kind::encode_sum, values_of(cell), {payload.wire}, holders});
      assign(cell, {payload});
    }
  }

  void combine(const Terms& arrived, Range range, Arrival arrival) {
    if (arrival == Arrival::replace) return assign(range, arrived);
    for (auto& [cell, terms] : cells_in(range)) {
      const Terms part = shifted(arrived, cell.first - range.first);
      if (terms.empty()) {
        for (const Term& term : part)
          made_.steps.push_back({Kind::add, values_of(cell), {wire_of(term, cell.count)}});
        continue;
      }
      terms.insert(arrival == Arrival::add_as_left ? terms.begin() : terms.end(), part.begin(), part.end());
      assign(cell, terms);
    }
  }

  void add_sum(Kind kind, Range cell, const Terms& terms) {
    CodedStep step{kind, values_of(cell)};
    for (const Term& term : terms) step.wires.push_back(wire_of(term, cell.count));
    made_.steps.push_back(std::move(step));
  }

  /// Returns one payload for `range`, whose cells are single terms.
  Term joined(Range range) {
    const Cells cells = cells_in(range);
    const Term& first = cells.front().second.front();
    if (cells.size() == 1 && first.blocks == range.count) return first;
    Term whole = new_payload(range.count, first.code_bytes);
    assign(range, {whole});
    for (const auto& [cell, terms] : cells)
      copy_blocks(terms.front(), {whole.wire, whole.blocks, cell.first - range.first, whole.code_bytes},
                  cell.count);
    return whole;
  }

  /// Returns the bytes of a payload with only the first `blocks` of the term, because codecs decode no less.
  Range wire_of(const Term& term, std::int64_t blocks) {
    if (term.blocks == blocks) return term.wire;
    const Term part = new_payload(blocks, term.code_bytes);
    copy_blocks(term, part, blocks);
    return part.wire;
  }

  void copy_blocks(const Term& from, const Term& to, std::int64_t blocks) {
    const auto scales = [&](const Term& term) {
      return Range{term.wire.first + kScaleBytes * term.offset, kScaleBytes * blocks};
    };
    const auto codes = [&](const Term& term) {
      return Range{term.wire.first + scale_bytes(term.blocks) + term.code_bytes * term.offset,
                   term.code_bytes * blocks};
    };
    if (layout_.has_scales) made_.steps.push_back({Kind::copy, {}, {scales(from), scales(to)}});
    made_.steps.push_back({Kind::copy, {}, {codes(from), codes(to)}});
  }

  [[nodiscard]] std::int64_t code_bytes(bool is_inner) const {
    return std::max(layout_.code_bytes, is_inner ? layout_.least_inner_bytes : 0);
  }
  Term new_payload(std::int64_t blocks, std::int64_t bytes) {
    const Range wire{made_.wire_bytes, scale_bytes(blocks) + bytes * blocks};
    made_.wire_bytes += round_up(wire.count, kPayloadStart);
    return {wire, blocks, 0, bytes};
  }
  [[nodiscard]] std::int64_t scale_bytes(std::int64_t blocks) const {
    return layout_.has_scales ? round_up(kScaleBytes * blocks, kScalePadding) : 0;
  }
  /// Returns the elements of these blocks. The last block of the array may be incomplete.
  [[nodiscard]] Range values_of(Range range) const {
    const std::int64_t first = range.first * layout_.block;
    return {first, std::min(range.count * layout_.block, count_ - first)};
  }

  static Terms shifted(Terms terms, std::int64_t blocks) {
    for (Term& term : terms) term.offset += blocks;
    return terms;
  }
  /// Returns the cells that overlap `range`, clipped to it.
  [[nodiscard]] Cells cells_in(Range range) const {
    Cells cells;
    const std::int64_t end = range.first + range.count;
    for (auto cell = std::prev(cells_.upper_bound(range.first)); cell->first < end; ++cell) {
      const std::int64_t first = std::max(cell->first, range.first);
      cells.emplace_back(Range{first, std::min(std::next(cell)->first, end) - first},
                         shifted(cell->second, first - cell->first));
    }
    return cells;
  }
  void assign(Range range, Terms terms) {
    const std::int64_t end = range.first + range.count;
    Terms following = cells_in({end, 1}).front().second;
    cells_.erase(cells_.lower_bound(range.first), cells_.upper_bound(end));
    cells_.emplace(range.first, std::move(terms));
    cells_.emplace(end, std::move(following));
  }

  static constexpr std::int64_t kScaleBytes = 2, kScalePadding = 16, kPayloadStart = 64;

  int rank_;
  std::int64_t count_;
  PayloadLayout layout_;
  Range array_;
  /// By first block. The last entry only ends the one before it.
  std::map<std::int64_t, Terms> cells_{{0, {}}, {std::numeric_limits<std::int64_t>::max(), {}}};
  CodedPlan made_;
};

}  // namespace

CodedPlan coded_plan(const Schedule& schedule, int rank, const Topology& topology, std::int64_t count,
                     const PayloadLayout& layout) {
  return PlanTranslator(rank, count, layout)
      .translate(schedule.block_plan(rank, topology, blocks_in(count, layout.block), layout.block));
}

}  // namespace lockstep::comm
