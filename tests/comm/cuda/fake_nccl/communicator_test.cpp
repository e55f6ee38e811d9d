// Who may use a communicator that has been aborted: nobody, for NCCL has freed it.
#include "comm/nccl/communicator.h"

#include <gtest/gtest.h>

#include <future>

#include "comm/nccl/family.h"
#include "core/error.h"
#include "tests/comm/cuda/fake_nccl/fake_nccl.h"
#include "tests/support/refusal.h"

namespace lockstep::comm::communicator_test {
namespace {

class CommunicatorTest : public testing::Test {
 protected:
  void SetUp() override { fake_nccl = &calls; }
  static ncclWindow_t window() { return reinterpret_cast<ncclWindow_t>(fake_nccl); }
  FakeNccl calls;
};

TEST_F(CommunicatorTest, is_used_until_it_goes) {
  {
    Communicator communicator({}, 0, 1, {});
    EXPECT_FALSE(communicator.aborted());
    EXPECT_NE(communicator.get(), nullptr);
    communicator.deregister(window());
  }
  EXPECT_EQ(calls.deregistered, 1);
  EXPECT_EQ(calls.destroyed, 1);
  EXPECT_EQ(calls.aborted, 0);
}

TEST_F(CommunicatorTest, accepts_either_cta_limit_alone) {
  EXPECT_NO_THROW(Communicator({}, 0, 1, {.min_ctas = 64}));
  EXPECT_NO_THROW(Communicator({}, 0, 1, {.max_ctas = 2}));
  expect_error(Fault::config, {"min_ctas (4)"},
               [] { Communicator({}, 0, 1, {.min_ctas = 4, .max_ctas = 2}); });
}

TEST_F(CommunicatorTest, connecting_has_a_deadline) {
  std::promise<void> never;
  {
    Communicator communicator({}, 0, 1, {});
    CommunicatorFamily family;
    family.add(communicator);
    family.connect({}, {}, nullptr, [] {});
    expect_error(Fault::communication, {"init failed"},
                 [&] { family.connect({}, {}, nullptr, [] { check_nccl(ncclSystemError, "init"); }); });
    EXPECT_FALSE(family.failure().get());
    expect_error(Fault::communication, {"did not connect", "0.01 s"}, [&] {
      family.connect({}, {.deadline_s = 0.01}, nullptr, [hang = never.get_future().share()] { hang.wait(); });
    });
    EXPECT_TRUE(family.failure().get());
  }
  EXPECT_EQ(calls.destroyed, 0) << "the call may still use it";
}

TEST_F(CommunicatorTest, that_was_aborted_is_used_no_more) {
  {
    Communicator communicator({}, 0, 1, {});
    communicator.abort();
    communicator.abort();
    EXPECT_TRUE(communicator.aborted());
    EXPECT_THROW(static_cast<void>(communicator.get()), Error);
    communicator.deregister(window());  // as memory does that was lent before
  }
  EXPECT_EQ(calls.aborted, 1);
  EXPECT_EQ(calls.deregistered, 0);
  EXPECT_EQ(calls.destroyed, 0);
}

/// NCCL waits in it for the graphs that use the communicator, and whoever holds these must get on.
TEST_F(CommunicatorTest, that_is_being_aborted_keeps_nobody_waiting) {
  Communicator communicator({}, 0, 1, {});
  calls.in_abort = [&] {
    EXPECT_TRUE(communicator.aborted());
    EXPECT_THROW(static_cast<void>(communicator.get()), Error);
    communicator.deregister(window());
  };
  communicator.abort();
  EXPECT_EQ(calls.aborted, 1);
  EXPECT_EQ(calls.deregistered, 0);
}

}  // namespace
}  // namespace lockstep::comm::communicator_test
