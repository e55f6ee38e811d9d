// Translates the plan of any all-reduce algorithm into steps on compressed payloads.
//
// A receiver decodes and adds in f32, and a sender encodes. What a rank has sent or received stays a payload
// until something is added to it, so a finished chunk is forwarded unchanged and every rank decodes the same
// bytes. A rank uses three arrays: `own` holds its values and partial sums, and finally its rounding errors;
// `sums` holds partial sums that it formed from payloads alone, and finally the result; `wire` holds all
// payloads.
#pragma once

#include <cstdint>
#include <vector>

#include "comm/allreduce/schedule.h"

namespace lockstep::comm {

/// A payload consists of the scales of its blocks, if the codec has any, and then their codes (payload.h).
struct PayloadLayout {
  std::int64_t block = 0;       ///< values
  std::int64_t code_bytes = 0;  ///< of a block
  bool has_scales = false;
  std::int64_t least_inner_bytes =
      0;  ///< of a block's codes in an inner message (RangeTo), whose link is fast
};

struct CodedStep {
  enum class Kind : std::uint8_t {
    copy,        ///< wires[1] = wires[0]
    add,         ///< own += decoded wires[0]
    sum,         ///< sums = the sum of the decoded wires, in their order
    finish,      ///< the same, as the result
    encode_own,  ///< wires[0] = encoded own
    encode_sum,  ///< wires[0] = encoded sums
    exchange     ///< the sends and receives of `messages`, in bytes of `wire`
  };
  Kind kind = Kind::exchange;
  Range values = {};              ///< in `own` or `sums`
  std::vector<Range> wires = {};  ///< bytes
  Range holders = {};             ///< for encoding, see Round::holders; at least this rank
  Round messages = {};
};

struct CodedPlan {
  std::vector<CodedStep> steps;
  std::int64_t wire_bytes = 0;  ///< the size of `wire`
  std::int64_t sent_bytes = 0;
};

/// Pure. Returns the steps of `rank`, on at least two ranks, for `count` values, which is a multiple of 64.
[[nodiscard]] CodedPlan coded_plan(const Schedule& schedule, int rank, const Topology& topology,
                                   std::int64_t count, const PayloadLayout& layout);

}  // namespace lockstep::comm
