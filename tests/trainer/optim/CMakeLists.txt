lockstep_test(
  trainer_optim
  THREADS muon_test.cpp onebit_adam_test.cpp optimizer_conformance_test.cpp optimizer_test.cpp parameter_rates_test.cpp shard_test.cpp
          step_decisions_test.cpp unused_parameters_test.cpp
  SOURCES rate_test.cpp shard_cost_test.cpp
  LINKS lockstep::trainer lockstep_test_support)
