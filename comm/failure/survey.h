// Finds out where all ranks of a hung job are, with O(log p) messages per rank plus a few per silent rank.
//   Election: a rank that times out sends a claim to the ranks 1, 2, 4, ... below it, which pass on their
//   first claim. A rank with no responsive rank among those makes its claimant the reporter. Survey: the
//   reporter collects positions over a tree. A parent takes over the children of a silent child. Verdict: the
//   reporter's message goes down the same tree.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "comm/failure/report.h"

namespace lockstep::comm {

/// One rank's part of the protocol. It never blocks and has no clock or network of its own. A job has one
/// verdict, because it cannot continue after a timeout.
class Survey {
 public:
  /// A rank is silent if it does not reply within this time.
  static constexpr double kSilentAfter_s = 2.0;

  /// The collective that timed out.
  struct Subject {
    int transport = 0;
    std::int64_t sequence = 0;
  };
  struct Hooks {
    std::function<void(int to, const std::string& message)> send;
    std::function<Position(const Subject&)> own_position;
  };

  Survey(int rank, int ranks, Hooks hooks);

  /// Call when a wait of this rank has expired. False if an earlier one has, whose subject then stands.
  bool claim(const Subject& subject, double now_s);
  void receive(int from, const std::string& message, double now_s);
  /// Handles timeouts and sends replies. Call regularly, after receiving all pending messages.
  void advance(double now_s);

  /// On the reporter, once the survey is complete: the positions of all ranks.
  [[nodiscard]] const std::optional<RankPositions>& positions() const noexcept { return positions_; }
  /// On the reporter: sends the verdict to all ranks that answered.
  void announce(const std::string& verdict) { pass_verdict(rank_, verdict); }
  [[nodiscard]] const std::optional<std::string>& verdict() const noexcept { return verdict_; }

 private:
  enum class Kind : std::int32_t { claim, claim_received, elected, question, working, answer, verdict };
  struct Header {
    Kind kind = Kind::claim;
    int reporter = 0;  ///< in a claim, the claimant
    int count = 0;     ///< in a question, the size of the receiver's subtree
    Subject subject = {};
  };
  struct Child {
    int count = 0;
    double heard_s = 0;
  };
  /// This rank and those after it, modulo the number of ranks. Offsets count from this rank.
  struct Subtree {
    Header question;
    int parent = 0;
    double replied_s = 0;
    RankPositions positions = {};       ///< by offset
    std::map<int, Child> pending = {};  ///< by offset
    std::vector<int> answered = {};     ///< ranks
    bool complete = false;
  };

  void send(int to, const Header& header, const std::string& payload = {}) const;
  void pass_claim(int claimant, double now_s);
  void pass_verdict(int reporter, const std::string& verdict);
  void begin(const Header& question, int parent, double now_s);
  /// Divides the offsets [first, first + count) among children.
  void delegate(Subtree& tree, int first, int count, double now_s) const;
  void hear_child(int from, const Header& header, const std::string& payload, double now_s);
  void advance(Subtree& tree, double now_s);

  int rank_;
  int ranks_;
  Hooks hooks_;
  std::optional<Subject> own_;
  int claimant_ = -1;                 ///< the first one heard of
  std::optional<double> elect_at_s_;  ///< unless a lower rank replies before
  std::map<int, Subtree> trees_;      ///< by reporter: many silent ranks can split the election
  std::optional<RankPositions> positions_;
  std::optional<std::string> verdict_;
};

}  // namespace lockstep::comm
