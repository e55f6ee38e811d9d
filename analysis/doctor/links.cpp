#include "analysis/doctor/links.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <cstddef>
#include <limits>

#include "core/device/memory.h"
#include "core/system/host_clock.h"

namespace lockstep::doctor {
namespace {

/// Large enough for the rate of 10 Gbit/s, and for a quarter of a second over 100 Mbit/s.
constexpr std::int64_t kBytes = 2 << 20;
constexpr int kTries = 3;      ///< the fastest counts: others' messages only slow it down
constexpr int kMessages = 20;  ///< whose time is the latency
/// What is slow is measured again: another job's burst is over by then, a broken cable is not.
constexpr int kPasses = 3;
/// On a slow network, some pairs are left out.
constexpr double kBudget_s = 12;

/// Messages between this rank and a partner, both ways at once.
class Exchange {
 public:
  explicit Exchange(comm::World& world)
      : transport_(world.transport(kPeers_s)),
        stream_(make_stream(Device{}, {.name = "doctor", .threads = 1})),
        out_(make_array(Device{}, Dtype::u8, kBytes)),
        in_(make_array(Device{}, Dtype::u8, kBytes)) {}

  Link measure(int partner, int round) {
    sequence_ = round + 1;
    Link link{.latency_s = seconds(partner, 8, kMessages) / kMessages};
    link.latency_s = std::min(link.latency_s, seconds(partner, 8, kMessages) / kMessages);
    double fastest = std::numeric_limits<double>::max();
    for (int i = 0; i < kTries; ++i) fastest = std::min(fastest, seconds(partner, kBytes, 1));
    link.bytes_per_s = static_cast<double>(kBytes) / fastest;
    return link;
  }

 private:
  double seconds(int partner, std::int64_t bytes, int messages) {
    const comm::Send send{partner, out_.memory.view(Dtype::u8, bytes)};
    const comm::Recv receive{partner, in_.memory.view(Dtype::u8, bytes)};
    const double start = now_s();
    for (int i = 0; i < messages; ++i)
      transport_->transfer({&send, 1}, {&receive, 1},
                           {.name = "link bandwidth test", .sequence = sequence_, .bytes = bytes}, *stream_);
    stream_->synchronize();
    return now_s() - start;
  }

  std::unique_ptr<comm::Transport> transport_;
  std::unique_ptr<Stream> stream_;
  FlatArray out_, in_;
  std::int64_t sequence_ = 0;
};

/// The upper quartile: with one broken node of three, two links of three are slow.
double usual(const std::vector<Link>& links) {
  std::vector<double> rates;
  for (const Link& link : links) rates.push_back(link.bytes_per_s);
  std::ranges::sort(rates);
  return rates[rates.size() * 3 / 4];
}

/// Leaves out the node with most of the links, again and again, until none is left; of equals the last, so
/// that the first node, where the output goes, stays.
std::vector<std::string> cover(std::vector<Link> slow, const Places& places) {
  std::vector<std::string> hosts;
  while (!slow.empty()) {
    std::vector<int> counts(static_cast<std::size_t>(places.nodes.nodes()));
    for (const Link& link : slow) {
      ++counts[static_cast<std::size_t>(link.a)];
      ++counts[static_cast<std::size_t>(link.b)];
    }
    const int worst = static_cast<int>(counts.rend() - std::max_element(counts.rbegin(), counts.rend())) - 1;
    hosts.push_back(places.host_of_node(worst));
    std::erase_if(slow, [&](const Link& link) { return link.a == worst || link.b == worst; });
  }
  return hosts;
}

std::string link_summary(const Link& link, const Places& places) {
  return fmt::format("{}-{} {:.0f} MB/s and {:.0f} us", places.host_of_node(link.a),
                     places.host_of_node(link.b), 1e-6 * link.bytes_per_s, 1e6 * link.latency_s);
}

/// Collective. What the pairs of a round measured.
std::vector<Link> meet(Job& job, Exchange& exchange, int round) {
  const int node = job.places.nodes.node_of(job.world.rank());
  const int partner =
      job.places.is_node_leader(job.world.rank()) ? partner_of(node, round, job.places.nodes.nodes()) : -1;
  Link mine;
  if (partner >= 0) mine = exchange.measure(job.places.nodes.ranks_of(partner).front(), round);
  mine.a = node;
  mine.b = partner;
  std::vector<Link> links = gather(job.control, mine);
  std::erase_if(links, [](const Link& link) { return link.b <= link.a; });  // nobody's, or told by the other
  return links;
}

/// Collective. Every measured pair once, as far as the time goes; always in the same order.
std::vector<Link> meet_all(Job& job, Exchange& exchange, double start) {
  std::vector<Link> links;
  for (const int round : measured_rounds(job.places.nodes.nodes())) {
    std::ranges::copy(meet(job, exchange, round), std::back_inserter(links));
    if (job.control.maximum(now_s() - start) > kBudget_s) break;
  }
  return links;
}

void keep_best(const std::vector<Link>& newer, std::vector<Link>& links) {
  if (links.empty()) links = newer;
  for (std::size_t i = 0; i < std::min(newer.size(), links.size()); ++i) {
    links[i].latency_s = std::min(links[i].latency_s, newer[i].latency_s);
    links[i].bytes_per_s = std::max(links[i].bytes_per_s, newer[i].bytes_per_s);
  }
}

}  // namespace

int rounds_of(int nodes) { return nodes < 2 ? 0 : nodes - 1 + nodes % 2; }

std::vector<int> measured_rounds(int nodes) {
  const int all = rounds_of(nodes), count = std::min(all, kLinkPartners);
  std::vector<int> rounds(static_cast<std::size_t>(count));
  for (int i = 0; i < count; ++i) rounds[static_cast<std::size_t>(i)] = i * all / count;
  return rounds;
}

// The circle method of tournaments: seats are numbers modulo the rounds, but for the last, which sits in the
// middle and meets whoever would meet itself. With an odd number of nodes nobody sits there.
int partner_of(int node, int round, int nodes) {
  const int rounds = rounds_of(nodes);
  if (node == rounds) {
    for (int other = 0; other < rounds; ++other)
      if (2 * other % rounds == round) return other;
  }
  const int other = ((round - node) % rounds + rounds) % rounds;
  if (other != node) return other;
  return rounds < nodes ? rounds : -1;
}

Finding assess_links(const std::vector<Link>& links, const Places& places) {
  if (links.empty()) return {.value = "one node: there is no pair to measure"};
  const double most = usual(links);
  std::vector<Link> slow;
  Finding found{.limit = fmt::format("{:.0f} % of the typical bandwidth", 100 * kSlowLink)};
  for (const Link& link : links) {
    found.details.push_back(link_summary(link, places));
    if (link.bytes_per_s < kSlowLink * most) slow.push_back(link);
  }
  const Link slowest = *std::ranges::min_element(links, {}, &Link::bytes_per_s);
  const int nodes = places.nodes.nodes();
  const int pairs = nodes * (nodes - 1) / 2;
  const std::string all =
      fmt::format("{} of {} pair(s) of nodes, {:.0f} MB/s each way", links.size(), pairs, 1e-6 * most);
  if (!slow.empty()) {
    found.state = State::bad;
    found.value = link_summary(slowest, places) + "; " + all;
    found.avoid = cover(slow, places);
    found.cure =
        "the slowest link limits the whole job: exclude " + fmt::format("{}", fmt::join(found.avoid, ", "));
    return found;
  }
  found.value = all + ", slowest " + link_summary(slowest, places);
  if (most >= kLinkMbPerS * 1e6) return found;
  found.state = State::note;
  found.limit = fmt::format("{:.0f} MB/s", kLinkMbPerS);
  found.cure =
      "choose a faster network (OMPI_MCA_btl_tcp_if_include), or compress gradients: "
      "docs/reference/compression.md";
  return found;
}

Finding check_links(Job& job) {
  if (job.places.nodes.nodes() == 1) return assess_links({}, job.places);
  Exchange exchange(job.world);
  std::vector<Link> links;
  Finding found;
  const double start = now_s();
  for (int pass = 0; pass < kPasses; ++pass) {
    keep_best(meet_all(job, exchange, start), links);
    found = assess_links(links, job.places);
    if (found.avoid.empty()) break;
  }
  return found;
}

}  // namespace lockstep::doctor
