// A tiny task for every model in the table, for tests that run them all.
#pragma once

#include <map>

#include "model_support.h"

namespace lockstep::models {

inline constexpr std::int64_t kMicrobatch = 2;

struct Case {
  Given given;
  Task task;
};

/// Settings of gpt2 that exchange all parts for later ones.
inline Given later_parts() {
  return {{"norm", "unweighted_rms_norm"},
          {"positions", "rotary"},
          {"rotary_share", "0.5"},
          {"normalised_qk", "true"},
          {"activation", "squared_relu"},
          {"zero_projections", "true"},
          {"logit_cap", "15"},
          {"tied", "false"}};
}
inline Given with(Given given, const Given& more) {
  given.insert(given.end(), more.begin(), more.end());
  return given;
}

/// A tiny task for each row; a new row needs one.
inline std::vector<Case> cases_of(std::string_view model) {
  Task labels = fields({2, 8, 8}, {8, 8});
  labels.classes = 3;
  static const std::map<std::string_view, std::vector<Case>> cases{
      {"mlp",
       {{{{"hidden", "[7, 5]"}, {"dropout", "0.2"}}, images({2, 3, 3}, 4)},
        {{{"hidden", "[]"}}, fields({6}, {2})}}},
      {"lenet", {{{}, images({1, 28, 28}, 3)}}},
      {"cnn",
       {{{{"channels", "[4, 6]"}, {"convolutions", "2"}, {"hidden", "5"}}, images({2, 8, 8}, 3)},
        {{{"channels", "[3, 4]"}}, fields({2, 2, 5, 4}, {2})},
        {{{"channels", "[3]"}}, images({2, 7}, 3)}}},
      {"resnet",
       {{{}, images({3, 8, 8}, 4)},
        {{{"shortcut", "B"}, {"zero_last_gamma", "true"}}, images({3, 8, 8}, 4)}}},
      {"vgg16",
       {{{{"channels", "2"}, {"hidden", "6"}, {"batch_norm", "true"}}, images({3, 64, 64}, 3)},
        {{{"channels", "2"}, {"hidden", "6"}}, images({3, 32, 32}, 3)}}},
      {"unet",
       {{{{"channels", "3"}, {"levels", "2"}}, fields({1, 4, 4}, {1, 8, 8})},
        {{{"channels", "3"}, {"levels", "1"}, {"batch_norm", "false"}}, labels},
        {{{"channels", "2"}, {"levels", "2"}}, fields({1, 3, 7, 5}, {2, 3, 7, 5})}}},
      {"detector",
       {{{{"channels", "[3, 4]"}}, frames({2, 9, 7}, 3)},
        {{{"preset", "racah"}, {"channels", "[3, 4]"}, {"strides", "[1, 3]"}}, frames({1, 8, 7}, 2)}}},
      {"layers",
       {{{{"list", "[conv 3, norm, relu, residual 4 stride=2, average_pool, dropout 0.2, flatten, linear]"}},
         images({2, 8, 8}, 3)},
        {{{"list", "[conv 3 kernel=5, gelu, conv]"}}, fields({1, 4, 4}, {2, 4, 4})}}},
      {"gpt2",
       {{{{"layers", "2"}, {"heads", "2"}, {"width", "8"}, {"context", "9"}}, tokens(7, 11)},
        {with({{"layers", "2"}, {"heads", "2"}, {"width", "16"}, {"dropout", "0"}}, later_parts()),
         tokens(7, 11)},
        {{{"layers", "1"}, {"heads", "1"}, {"width", "8"}, {"norm", "rms_norm"}, {"normalised_qk", "true"}},
         tokens(7, 11)}}},
  };
  const auto found = cases.find(model);
  return found == cases.end() ? std::vector<Case>{} : found->second;
}

inline std::vector<std::string_view> model_names() {
  std::vector<std::string_view> names;
  for (const auto& row : models().rows()) names.push_back(row.name);
  return names;
}
}  // namespace lockstep::models
