// Finds out whether shards (data/hosts.h) differ in kind, or are like random parts of one dataset. Batch norm
// and some synchronisation rules assume the latter. Labels are compared by Pearson's chi-squared test, and
// other values by an analysis of variance.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "core/config/options.h"
#include "data/dataset.h"
#include "data/hosts.h"

namespace lockstep::data {

struct SampleTraits {
  std::int64_t label = -1;          ///< one of the sample's class labels; negative: it has none
  std::vector<double> values = {};  ///< such as the mean of each channel
};

/// The traits of up to 1,024 samples from all over `dataset`. `settings` is the "data" section.
[[nodiscard]] std::vector<SampleTraits> traits_of_samples(const Dataset& dataset, const Options& settings);

/// Collective. Returns a clause such as "the hosts' shards differ in their classes", or nothing if they are
/// alike. Only the `samples` of each host's first rank count.
[[nodiscard]] std::string difference_in_kind(const std::vector<SampleTraits>& samples, const Portion& portion,
                                             const Hosts& hosts);

}  // namespace lockstep::data
