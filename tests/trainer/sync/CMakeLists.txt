lockstep_test(
  trainer_sync
  THREADS adasum_test.cpp bounded_staleness_test.cpp delayed_test.cpp diloco_test.cpp easgd_test.cpp gossip_test.cpp hybrid_test.cpp
          local_sgd_test.cpp no_sync_steps_test.cpp rule_bench.cpp rule_runs.cpp slowmo_test.cpp straggler_test.cpp
          sync_conformance_test.cpp weight_prediction_test.cpp
          async_hybrid_test.cpp parameter_server_test.cpp
  SOURCES compressed_rules_test.cpp
  LINKS lockstep::trainer lockstep_test_compress lockstep_test_support)
