lockstep_test(
  trainer_balance
  THREADS balanced_run_test.cpp load_balancer_test.cpp
  SOURCES split_planner_test.cpp
  LINKS lockstep::trainer lockstep_test_support)
