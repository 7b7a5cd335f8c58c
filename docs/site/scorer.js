// Rank a heading that contains the whole query above the pages that only have its words.
Scorer.score = ([, , anchor, , score]) => (anchor ? score + Scorer.title : score);
