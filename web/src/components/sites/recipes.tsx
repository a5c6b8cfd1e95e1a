// The choice of a recipe, and the rules that it adds to a site.

import type { RecipeRow } from "../../logic/api_types.ts";

const NO_RECIPE = { name: "", description: "Follow the origin's caching headers" };

interface ChoiceProps {
  recipes: RecipeRow[];
  value: string;
  /** The recipe that is listed first. */
  first: string;
  /** Whether a test has recommended `first`. */
  isRecommended: boolean;
  onChange: (name: string) => void;
}

export function RecipeChoice({ recipes, value, first, isRecommended, onChange }: ChoiceProps) {
  const all = [...recipes, NO_RECIPE];
  const ordered = [...all.filter(({ name }) => name === first), ...all.filter(({ name }) => name !== first)];
  return (
    <div className="recipes" role="radiogroup" aria-label="Recipe">
      {ordered.map(({ name, description }) => (
        <label key={name}>
          <input type="radio" name="recipe" checked={name === value} onChange={() => onChange(name)} onClick={() => name === value && onChange(name)} />
          <span><b>{name || "No recipe"}</b>{isRecommended && name === first && " (recommended)"} <span className="muted block">{description}</span></span>
        </label>
      ))}
    </div>
  );
}

export function RecipeRules({ recipe }: { recipe: RecipeRow | undefined }) {
  if (!recipe) return null;
  const lines = recipe.text.split("\n[[site]]\n").at(-1)!.trim().split("\n");
  return (
    <section className="card form recipe-rules" aria-label="Rules of the recipe">
      <h2>Rules of the recipe {recipe.name}</h2>
      <p className="muted">Upgrades keep these rules current. Your settings take precedence, but the recipe's bypasses always apply.</p>
      {recipe.purges && <p className="muted">An origin that is not on loopback may purge this site's URLs without a token.</p>}
      <pre className="lines" tabIndex={0}>
        {lines.map((line, index) => <span key={index} className={{ "#": "muted", "[": "table-name" }[line.charAt(0)]}>{line}{"\n"}</span>)}
      </pre>
    </section>
  );
}
