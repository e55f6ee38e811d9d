// What follows from given shares: the limits of `auto`, and the advice on named compressors.
#include <gtest/gtest.h>

#include "comm/compress/audit/advice.h"
#include "comm/compress/audit/limits.h"
#include "core/error.h"

namespace lockstep::comm::audit::audit_limits_test {
namespace {

using Texts = std::vector<std::string>;
constexpr std::size_t kNone = 0, kInt8 = 1, kInt4 = 2, kInt2 = 3;

/// The limits of the tensors "a" and "b".
struct Windows {
  Limits limits;
  Texts notes;
  LimitNews news;  ///< of the latest window
  std::int64_t step = 0;

  explicit Windows(LimitRules rules = {}) : limits(rules) {
    limits.admit("a");
    limits.admit("b");
  }

  /// Returns the limit of "a" after so many equal windows.
  std::size_t add(int count, const std::vector<Share>& shares) {
    for (int window = 0; window < count; ++window) {
      news = limits.update(shares, step);
      notes.insert(notes.end(), news.notes.begin(), news.notes.end());
    }
    return limits.coarsest().at("a");
  }
};

std::size_t limit_after(const Share& share, LimitRules rules = {}) { return Windows(rules).add(3, {share}); }

AdviceNews advice_after(int windows, Advice& advice, const Texts& names, double error = 0.5) {
  std::vector<Share> shares;
  for (const std::string& name : names) shares.push_back({name, "int4", error});
  for (int window = 1; window < windows; ++window) EXPECT_EQ(advice.update(shares).note, "");
  return advice.update(shares);
}

TEST(AuditLimits, a_tensor_takes_the_coarsest_level_that_is_predicted_to_be_harmless) {
  EXPECT_EQ(limit_after({"a", "int4", 0.008}), kInt2);
  EXPECT_EQ(limit_after({"a", "int4", 0.009}), kInt4);
  EXPECT_EQ(limit_after({"a", "int8", 0.0017}), kInt4);
  EXPECT_EQ(limit_after({"a", "int8", 0.0018}), kInt8);
  EXPECT_EQ(limit_after({.name = "a", .compressor = "int8", .tail = 0.1}), kInt8);
  EXPECT_EQ(limit_after({"a", "int4", 0}, {.levels = 3}), kInt4);
  EXPECT_EQ(limit_after({"a", "int2", 0}), kInt2);
}

TEST(AuditLimits, two_bits_need_a_smaller_share_than_others) {
  EXPECT_EQ(limit_after({"a", "int2", 0.15}), kInt4);
  EXPECT_EQ(limit_after({"a", "int2", 0.15}, {.two_bit_share = 0.3}), kInt2);
  EXPECT_EQ(limit_after({"a", "int4", 0.15}), kInt4);
  EXPECT_EQ(limit_after({"a", "int4", 0.25}), kInt8);
}

TEST(AuditLimits, only_two_bits_are_refused_for_zeros_and_for_large_rows) {
  for (Share share : {Share{.name = "a", .zeros = 0.01}, Share{.name = "a", .seen = 0.4}}) {
    for (const char* compressor : {"int8", "int4", "int2"}) {
      share.compressor = compressor;
      EXPECT_EQ(limit_after(share), kInt4) << compressor;
    }
  }
}

TEST(AuditLimits, a_move_needs_three_windows_in_a_row) {
  const Share harmed{"a", "int4", 0.5}, harmless{"a", "int4", 0.1};
  Windows run;
  for (int round = 0; round < 3; ++round) {
    EXPECT_EQ(run.add(2, {harmed}), kInt4);
    EXPECT_TRUE(run.news.is_harmed && !run.news.has_changed);
    run.add(1, {harmless});
    EXPECT_FALSE(run.news.is_harmed);
  }
  EXPECT_EQ(run.add(3, {harmed}), kInt8);
  EXPECT_TRUE(run.news.has_changed);
  run.add(1, {harmed});
  EXPECT_EQ(run.limits.moved(), TensorLevels({{"a", kInt8}}));
  EXPECT_EQ(run.notes, Texts{"compress.name=auto keeps 8 bits for 'a', and checks again later. With fewer, "
                             "rounding errors make up over 20 % of the squared gradient"});
}

TEST(AuditLimits, a_moved_tensor_tries_again_ever_less_often) {
  Windows run;
  for (const int rest : {200, 400, 800}) {
    EXPECT_EQ(run.add(3, {{"a", "int2", 0.5}}), kInt4);
    EXPECT_EQ(run.limits.next_retry_step(), std::nullopt);
    run.step += rest - 1;
    EXPECT_EQ(run.add(3, {{"a", "int4", 0}}), kInt4);
    ++run.step;
    EXPECT_EQ(run.add(1, {}), kInt4) << "only a window lets it return";
    EXPECT_EQ(run.add(3, {{"a", "int4", 0}}), kInt2);
  }
  EXPECT_EQ(run.notes.size(), 3U);
}

TEST(AuditLimits, an_exact_tensor_tries_again_without_a_window) {
  Windows run;
  EXPECT_EQ(run.add(3, {{.name = "a", .compressor = "int8", .tail = 11}, {"b", "int4", 0.5}}), kNone);
  EXPECT_EQ(run.notes, Texts{"compress.name=auto keeps 8 or all bits for 'a', 'b', and checks again later. "
                             "With fewer, rounding errors drown the small gradients"});
  run.step = 199;
  run.add(3, {{"b", "int8", 0.5}});
  EXPECT_EQ(run.limits.next_retry_step(), 200);
  EXPECT_EQ(run.add(1, {}), kNone);
  run.step = 200;
  EXPECT_EQ(run.add(1, {}), kInt8);
  EXPECT_TRUE(run.news.has_changed);
  EXPECT_EQ(run.limits.next_retry_step(), 199 + 400);
}

TEST(AuditLimits, only_the_first_tensors_that_are_held_at_a_level_get_a_note) {
  Windows run;
  run.add(9, {{"a", "int4", 0.1}});
  run.add(9, {{"b", "int4", 0.1}});
  EXPECT_EQ(run.notes, Texts{"compress.name=auto keeps 4 bits for 'a', and checks again later. With fewer, "
                             "rounding errors make up over 10 % of the squared gradient"});
  EXPECT_TRUE(run.limits.moved().empty());
}

TEST(AuditLimits, a_resumed_exact_tensor_is_explained_and_tries_again) {
  Limits limits({});
  EXPECT_EQ(limits.resume({{"a", kNone}, {"b", kInt2}}, 50).notes,
            Texts{"compress.name=auto keeps all bits for 'a', and checks again later. With fewer, they had "
                  "too much error before the stop"});
  limits.admit("b");
  EXPECT_FALSE(limits.update({}, 249).has_changed);
  EXPECT_TRUE(limits.update({}, 250).has_changed);
  EXPECT_EQ(limits.coarsest(), TensorLevels({{"a", kInt8}, {"b", kInt2}}));
}

TEST(AuditLimits, shares_that_are_not_of_a_lossy_level_are_refused) {
  EXPECT_EQ(level_of("bf16"), std::nullopt);
  Windows run({.levels = 3});
  for (const Share& share : std::vector<Share>{{"b", "none"}, {"b", "bf16"}, {"b", "int2"}, {"c", "int4"}})
    EXPECT_THROW(run.add(1, {{"a", "int4", 0.5}, share}), Error) << share.compressor;
  EXPECT_EQ(run.add(1, {{"a", "int4", 0.5}}), kInt4) << "the refused windows have not voted";
}

TEST(AuditAdvice, warns_once_after_three_windows_in_a_row) {
  Advice advice("int4", {"é\"=int8"});
  EXPECT_EQ(advice_after(2, advice, {"a"}).note, "");
  EXPECT_EQ(advice_after(1, advice, {"a"}, 0.1).note, "");
  EXPECT_EQ(advice_after(3, advice, {"a"}).note,
            "warning: int4 loses small gradients of 'a': rounding errors make up over 20 % of the squared "
            R"(gradient. To avoid that, use --set 'compress.rules=["a=none", "\u00e9\"=int8"]', or )"
            "compress.name=auto");
  EXPECT_EQ(advice_after(5, advice, {"a"}, 0.1).flagged, Texts());
  const AdviceNews again = advice_after(3, advice, {"a"});
  EXPECT_EQ(again.flagged, Texts{"a"});
  EXPECT_EQ(again.note, "");
}

TEST(AuditAdvice, a_compressor_that_is_meant_to_be_far_off_gets_none) {
  Advice advice("topk", {});
  for (int window = 0; window < 4; ++window)
    EXPECT_EQ(advice.update(std::vector<Share>{{"a", "topk", 0.9}}).flagged, Texts());
}

TEST(AuditAdvice, many_tensors_share_a_rule_and_later_ones_get_a_note) {
  Advice advice("int4", {});
  const std::string first = advice_after(3, advice, {"h.10.w", "h.2.w", "h.3.w", "0.fc1..7", "h.1.w"}).note;
  EXPECT_TRUE(first.contains("of '0.fc1..7', 'h.1.w', 'h.10.w', 'h.2.w' and 1 more:")) << first;
  EXPECT_TRUE(first.contains(R"(["*.fc1..7=none", "h.*.w=none"])")) << first;
  const std::string second = advice_after(3, advice, {"h.9.w", "head.1.w"}).note;
  EXPECT_TRUE(second.starts_with("note: ")) << second;
  EXPECT_TRUE(second.contains(R"("h.*.w=none", "head.1.w=none"])")) << second;
}

}  // namespace
}  // namespace lockstep::comm::audit::audit_limits_test
