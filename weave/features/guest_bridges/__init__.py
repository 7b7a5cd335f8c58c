"""Keep the host's bridged virtual machines connected when weave causes br_netfilter to filter all bridges."""
